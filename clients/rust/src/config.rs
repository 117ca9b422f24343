//! Finds and reads `client.toml` as the `ticketing` command does.

use std::collections::HashMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::address::{self, is_padding};
use crate::arguments::without_secrets;
use crate::error::TicketError;
use crate::protocol::fields::is_cluster_id;
use crate::tls::{Tls, TlsMode};

const FILE: &str = "client.toml";
const KEYS: [&str; 5] = ["addrs", "token", "token_file", "tls", "cluster_id"];
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Connection settings from one or more sources. This has no `Debug`, because the client token is a secret.
#[derive(Clone, Default)]
pub(crate) struct Connection {
    pub(crate) addrs: Option<Vec<String>>,
    /// Describes `addrs`, so both come from one source.
    pub(crate) cluster_id: Option<String>,
    pub(crate) token: Option<String>,
    pub(crate) tls: Option<Tls>,
}

impl Connection {
    fn or(self, other: Self) -> Self {
        let (addrs, cluster_id) =
            if self.addrs.is_some() { (self.addrs, self.cluster_id) } else { (other.addrs, other.cluster_id) };
        Self { addrs, cluster_id, token: self.token.or(other.token), tls: self.tls.or(other.tls) }
    }
}

/// Where to look. Later changes of the working directory or the environment do not affect it.
#[derive(Clone)]
pub(crate) struct Source {
    directory: PathBuf,
    environment: HashMap<&'static str, String>,
    /// The file that was named or found. If it is deleted, the search must not go on to another cluster's file.
    file: Option<PathBuf>,
    /// A pipe gives its content only once.
    read_a_pipe: bool,
}

impl Source {
    pub(crate) fn here(path: Option<&Path>) -> Self {
        let names =
            ["TICKETING_CONFIG", "TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS", "XDG_CONFIG_HOME", "HOME"];
        let environment = names.into_iter().filter_map(|name| Some((name, std::env::var(name).ok()?)));
        // A name that is not UTF-8 must not count as unset, because the search would then find another file.
        let variable = std::env::var_os("TICKETING_CONFIG").filter(|name| name.to_str().is_none());
        Self::new(
            path.or(variable.as_ref().map(Path::new)),
            std::env::current_dir().unwrap_or_default(),
            environment,
        )
    }

    /// This file or directory, which no variable overrides.
    #[cfg(feature = "testing")]
    pub(crate) fn only(path: &Path) -> Self {
        Self::new(Some(path), PathBuf::new(), std::iter::empty())
    }

    fn new(
        path: Option<&Path>,
        directory: PathBuf,
        environment: impl Iterator<Item = (&'static str, String)>,
    ) -> Self {
        let environment: HashMap<_, _> = environment.filter(|(_, value)| !value.trim().is_empty()).collect();
        let named = path.or(environment.get("TICKETING_CONFIG").map(Path::new));
        // An empty path, as from an unset variable, must not select the working directory's cluster.
        let named =
            named.map(|path| if path.as_os_str().is_empty() { PathBuf::new() } else { directory.join(path) });
        let file = named.map(|path| if path.is_dir() { path.join(FILE) } else { path });
        let mut source = Self { directory, environment, file, read_a_pipe: false };
        source.file = source.file.take().or_else(|| source.search_path().into_iter().find(|path| path.is_file()));
        source
    }

    fn search_path(&self) -> Vec<PathBuf> {
        let variable = |name| self.environment.get(name).map(PathBuf::from);
        let user = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        let folders = [self.directory.clone(), self.directory.join("ticketing-cluster")];
        folders.into_iter().chain(user.map(|base| base.join("ticketing"))).map(|path| path.join(FILE)).collect()
    }

    pub(crate) fn can_be_read_again(&self) -> bool {
        self.file.is_some() && !self.read_a_pipe
    }

    /// Adds the file's name to an error about a setting, if the file gave that setting.
    pub(crate) fn blame(&self, given: &Connection, mut error: TicketError) -> TicketError {
        let overrides = self.with_environment(given.clone());
        let (text, file) = match (&mut error, &self.file) {
            (TicketError::InvalidInput { field: "addrs", range, .. }, Some(file)) if overrides.addrs.is_none() => {
                (range, file)
            }
            (TicketError::Io { detail }, Some(file)) if overrides.tls.is_none() => (detail, file),
            _ => return error,
        };
        *text += &format!(" (set in '{}')", file.display());
        error
    }

    fn with_environment(&self, given: Connection) -> Connection {
        given.or(Connection {
            addrs: self.environment.get("TICKETING_ADDRS").map(|list| vec![list.clone()]),
            cluster_id: None,
            token: self.environment.get("TICKETING_TOKEN").cloned(),
            tls: self.environment.get("TICKETING_TLS").map(|text| tls_mode(text, &self.directory)),
        })
    }

    /// Fills what `given` lacks from the environment, and then from the file.
    pub(crate) fn read(&mut self, given: Connection) -> Result<Connection, TicketError> {
        let found = self.with_environment(given);
        match self.file.clone() {
            _ if found.addrs.is_some() && found.token.is_some() && found.tls.is_some() => Ok(found),
            Some(file) => match self.read_file(&file) {
                Ok(written) => Ok(found.or(written)),
                Err(problem) => Err(invalid(format!("'{}' ({problem})", file.display()))),
            },
            None if found.addrs.is_some() => Ok(found),
            None => {
                let looked: Vec<String> =
                    self.search_path().iter().map(|path| path.display().to_string()).collect();
                Err(invalid(format!("none (looked for {})", looked.join(", "))))
            }
        }
    }

    fn read_file(&mut self, file: &Path) -> Result<Connection, String> {
        if file.as_os_str().is_empty() {
            return Err("the path is empty".to_owned());
        }
        let content = self.read_text(file)?;
        let table: Table = content.parse().map_err(|error| toml_problem(&content, &error))?;
        if let Some(key) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return Err(format!("the key '{key}' is unknown; the keys are {}", KEYS.join(", ")));
        }
        let text = |key: &str| match table.get(key) {
            None => Ok(""),
            Some(value) => value.as_str().ok_or_else(|| format!("{key} must be text in quotes")),
        };
        let addrs = match table.get("addrs") {
            Some(Value::Array(items)) => items.iter().map(|item| item.as_str().map(str::to_owned)).collect(),
            Some(Value::String(list)) => Some(vec![list.clone()]),
            _ => None,
        };
        let addrs: Vec<String> = addrs.ok_or("addrs must list the nodes, for example [\"10.0.0.1:5225\"]")?;
        for one in addrs.iter().flat_map(|list| address::split_list(list)).flat_map(address::parse) {
            address::file_problem(&one).map_or(Ok(()), |problem| Err(format!("'{one}' in addrs {problem}")))?;
        }
        let folder = file.parent().unwrap_or(file);
        let token = match (text("token")?, text("token_file")?) {
            (token, "") => token.to_owned(),
            ("", name) => {
                let path = folder.join(name);
                let failed = |problem| format!("token_file '{}': {problem}", path.display());
                let token = without_comments(&self.read_text(&path).map_err(failed)?);
                if token.is_empty() {
                    return Err(failed(
                        "it is empty, or has only comments; write the client token to it".to_owned(),
                    ));
                }
                token
            }
            _ => return Err("token_file cannot be combined with token; remove one of them".to_owned()),
        };
        let tls = match text("tls")? {
            _ if !table.contains_key("tls") => Tls::default(),
            "" => return Err("tls is empty; use \"off\", \"system-roots\" or the path of the CA file".to_owned()),
            mode => tls_mode(mode, folder),
        };
        let cluster_id = match table.get("cluster_id") {
            None => None,
            Some(Value::String(id)) if is_cluster_id(id) => Some(id.clone()),
            Some(_) => {
                return Err("cluster_id must be 12 lower-case hex digits in quotes, as in node.toml".to_owned());
            }
        };
        Ok(Connection { addrs: Some(addrs), cluster_id, token: Some(token), tls: Some(tls) })
    }

    /// Reads UTF-8 text with any line endings.
    fn read_text(&mut self, path: &Path) -> Result<String, String> {
        let mut content = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content))
            .map_err(|error| error.to_string())?;
        self.read_a_pipe |= !path.is_file();
        if content.len() as u64 > FILE_BYTES_MAX {
            return Err("it is larger than 1 MiB; check that this is the right file".to_owned());
        }
        let text = String::from_utf8(content)
            .map_err(|_| "it is not UTF-8 text; save it as UTF-8, not as UTF-16 or ANSI")?;
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    }
}

/// Removes the blank lines and the comment lines from a file of secrets.
fn without_comments(text: &str) -> String {
    let counts =
        |line: &&str| line.chars().find(|char| !address::is_padding(*char)).is_some_and(|first| first != '#');
    text.lines().filter(counts).collect::<Vec<_>>().join("\n")
}

/// The error's own text quotes the line, which may hold the client token.
fn toml_problem(content: &str, error: &toml::de::Error) -> String {
    // Only its message marks the parser's limit on nesting.
    if error.message().contains("recurs") {
        return "it is nested too deeply; check that this is the right file".to_owned();
    }
    let before = error.span().and_then(|span| content.get(..span.start)).unwrap_or_default();
    let (line, column) =
        (before.matches('\n').count(), before.chars().rev().take_while(|one| *one != '\n').count());
    format!("line {}, column {} is not valid TOML: {}", line + 1, column + 1, error.message())
}

fn tls_mode(text: &str, folder: &Path) -> Tls {
    Tls::Mode(match text.trim_matches(is_padding) {
        "off" => TlsMode::Off,
        "system-roots" => TlsMode::SystemRoots,
        "insecure-skip-verify" => TlsMode::InsecureSkipVerify,
        _ => TlsMode::Ca(folder.join(text)),
    })
}

fn invalid(value: String) -> TicketError {
    let range = "a valid client.toml or its directory; name it, or set TICKETING_CONFIG or TICKETING_ADDRS";
    TicketError::InvalidInput { field: "config", value: without_secrets(&value), range: range.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the configuration of a new directory with these files.
    fn read(name: &str, files: &[(&str, &str)], variables: &[(&'static str, &str)]) -> Result<Connection, String> {
        let root = std::env::temp_dir().join(format!("ticketing-config-{}-{name}", std::process::id()));
        for (path, content) in files {
            std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            std::fs::write(root.join(path), content).unwrap();
        }
        let environment = variables.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let mut source = Source::new(None, root.clone(), environment);
        let checked = crate::access::Access::new(Connection::default(), Some(source.clone()));
        let found = checked.and_then(|_| source.read(Connection::default()));
        std::fs::remove_dir_all(root).ok();
        found.map_err(|error| error.to_string())
    }

    #[test]
    fn the_environment_overrides_the_first_file_in_the_search_order() {
        let files = [
            (
                "ticketing-cluster/client.toml",
                "\u{feff}addrs = ['cluster']\r\ntoken_file = 't'\r\ntls = 'insecure-skip-verify'\r\n",
            ),
            ("ticketing-cluster/t", "\u{feff}# shop\r\n\r\nsecret\r\n  # old\r\n"),
            ("other/client.toml", "addrs = 'other'"),
        ];
        let found = read("found", &files, &[]).unwrap();
        assert_eq!(
            (found.addrs.unwrap(), found.token.unwrap()),
            (vec!["cluster".to_owned()], "secret".to_owned())
        );
        assert!(found.tls == Some(Tls::Mode(TlsMode::InsecureSkipVerify)));
        let found = read("named", &files, &[("TICKETING_CONFIG", "other"), ("TICKETING_TOKEN", "own")]).unwrap();
        assert_eq!((found.addrs.unwrap(), found.token.unwrap()), (vec!["other".to_owned()], "own".to_owned()));
        assert_eq!(read("none", &[], &[("TICKETING_ADDRS", "a,b")]).unwrap().addrs.unwrap(), ["a,b"]);
    }

    #[test]
    fn every_shared_vector_gives_the_common_result() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/conformance/vectors/client_toml.json");
        let vectors: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        let root = std::env::temp_dir().join(format!("ticketing-config-{}-vectors", std::process::id()));
        let mut wrong = Vec::new();
        for case in vectors["cases"].as_array().unwrap() {
            for (name, content) in case["files"].as_object().unwrap() {
                let bytes =
                    content.as_str().map_or_else(|| crate::protocol::golden::hex(content, "hex"), Vec::from);
                std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
                std::fs::write(root.join(name), bytes).unwrap();
            }
            let mut source = Source::only(&root);
            let found = crate::access::Access::new(Connection::default(), Some(source.clone()));
            let right = match (found.as_ref().map(|access| access.target()), case["error"].as_str()) {
                (Ok(target), None) => {
                    let tls = match case["tls"]["file"].as_str() {
                        Some(file) => Tls::Mode(TlsMode::Ca(root.join(file))),
                        None => tls_mode(case["tls"].as_str().unwrap(), &root),
                    };
                    case["addrs"] == serde_json::json!(target.addresses)
                        && case["cluster_id"].as_str().filter(|id| !id.is_empty()) == target.cluster_id.as_deref()
                        && case["token"] == target.token
                        && source.read(Connection::default()).unwrap().tls == Some(tls)
                }
                (Err(error @ TicketError::InvalidInput { .. }), Some(text)) => {
                    error.to_string().to_lowercase().contains(&text.to_lowercase())
                }
                _ => false,
            };
            if !right {
                wrong.push(format!("{}: {:?}", case["name"], found.map(|access| access.target().addresses)));
            }
            std::fs::remove_dir_all(&root).unwrap();
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn an_invalid_file_is_named_without_its_secret() {
        let secret = format!("Abcd-s3cret_{}", "w".repeat(31));
        for (content, problem) in [
            ("addrs = ['a']\ntoken = s3cret", "line 2, column 9"),
            ("addrs = ['a']\ntokn = 's3cret'", "'tokn' is unknown"),
            ("token = 's3cret'", "addrs must list"),
            ("addrs = ['a']\ntoken = 's3cret'\ntoken_file = 't'", "cannot be combined"),
            ("addrs = ['a']\ntls = false", "tls must be text"),
            ("addrs = ['a:0']", "port"),
            ("addrs = ['a']\ncluster_id = 's3cret'", "cluster_id must be 12"),
            ("addrs = ['a']\ncluster_id = ''", "cluster_id must be 12"),
            ("addrs = ['a']\ncluster_id = 123456789012", "cluster_id must be 12"),
            (&format!("addrs = 'a'\ntoken_file = '{secret}'"), "Abcd...(hidden)"),
            (&format!("addrs = 'a'\ntls = '{secret}'"), "Abcd...(hidden)"),
            ("addrs = []", "at least one"),
            ("addrs = ['a']\ntls = 'ca.pem'", "cannot load the CA file"),
            (&format!("{}a = 1", "a.".repeat(100_000)), "nested too deeply"),
            (&format!("[{}a]", "a.".repeat(100_000)), "nested too deeply"),
            (&format!("addrs = {}", "[".repeat(100_000)), "nested too deeply"),
            (&format!("addrs = {}", "{a = ".repeat(100_000)), "nested too deeply"),
            (&"#".repeat((1 << 20) + 1), "larger than 1 MiB"),
        ] {
            let error = read("invalid", &[(FILE, content)], &[]).err().unwrap();
            assert!(error.contains(problem) && error.contains(FILE) && !error.contains("s3cret"), "{error}");
        }
        let comments = [(FILE, "addrs = 'a'\ntoken_file = 't'"), ("t", "\u{feff}# shop\n\n\t# old\n")];
        assert!(read("comments", &comments, &[]).err().unwrap().contains("only comments"));
        assert!(read("missing", &[], &[]).err().unwrap().contains("looked for"));
        let error = read("variable", &[(FILE, "addrs = 'a'")], &[("TICKETING_ADDRS", "a:0")]).err().unwrap();
        assert!(!error.contains(FILE), "{error}");
    }

    #[test]
    fn a_changed_file_counts_only_if_it_shares_an_address_with_the_cluster() {
        let file = std::env::temp_dir().join(format!("ticketing-config-{}-changed", std::process::id()));
        let write =
            |addrs: &str| std::fs::write(&file, format!("addrs = '{addrs}'\ntoken = 'of {addrs}'")).unwrap();
        write("a:1");
        let access = crate::access::Access::new(Connection::default(), Some(Source::only(&file))).unwrap();
        let mut identity = crate::core::Identity::default();
        identity.learn("announced:1");
        for (addrs, followed) in [("b:1", "a:1"), ("a:1,b:1", "a:1,b:1"), ("announced:1", "announced:1")] {
            write(addrs);
            access.reload(&identity);
            let target = access.target();
            assert_eq!(
                (target.addresses.join(","), target.token),
                (followed.to_owned(), format!("of {followed}"))
            );
        }
        std::fs::remove_file(file).unwrap();
    }

    #[test]
    fn the_cluster_id_counts_only_with_the_addresses_of_its_file() {
        let files = [(FILE, "addrs = 'a'\ncluster_id = '0123456789ab'")];
        let with_token = read("id", &files, &[("TICKETING_TOKEN", "own")]).unwrap();
        assert_eq!(with_token.cluster_id.as_deref(), Some("0123456789ab"));
        assert_eq!(read("id", &files, &[("TICKETING_ADDRS", "a")]).unwrap().cluster_id, None);
    }

    #[test]
    fn a_name_for_nothing_never_selects_another_file() {
        let files = [(FILE, "addrs = 'a'"), ("empty/other", "")];
        for name in ["clinet.toml", "missing/client.toml", "empty"] {
            for addrs in ["", "b"] {
                let error = read("typo", &files, &[("TICKETING_CONFIG", name), ("TICKETING_ADDRS", addrs)]).err();
                assert!(error.is_some_and(|error| error.contains(name)), "{name}");
            }
        }
        let mut empty = Source::new(Some(Path::new("")), std::env::temp_dir(), std::iter::empty());
        assert!(empty.read(Connection::default()).is_err_and(|error| error.to_string().contains("path is empty")));
    }

    #[test]
    fn variables_need_no_usable_home_or_file() {
        let home = ("HOME", "/dev/null");
        assert!(read("home", &[], &[home, ("TICKETING_ADDRS", "a")]).is_ok());
        let all = [home, ("TICKETING_ADDRS", "a"), ("TICKETING_TOKEN", "t"), ("TICKETING_TLS", "off")];
        assert!(read("unused", &[(FILE, "not TOML")], &all).is_ok());
    }
}
