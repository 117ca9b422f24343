package ticketing

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"ticketing/internal/wire"
)

// Config says how to reach a cluster.
type Config struct {
	// Addrs lists every node, or one TCP load balancer, as host or host:port. The default port is 5225.
	Addrs []string
	// Token is the client token.
	Token string
	// TLS is off if empty.
	TLS TLS
}

// shownConfig has no methods, so printing it does not recurse.
type shownConfig Config

func (c Config) shown() shownConfig {
	if c.Token != "" {
		c.Token = "(hidden)"
	}
	if c.TLS.isPEM() {
		c.TLS = "(PEM text)"
	}
	return shownConfig(c)
}

// Format prints the settings without the client token.
func (c Config) Format(f fmt.State, verb rune) {
	text := fmt.Sprintf(fmt.FormatString(f, verb), c.shown())
	io.WriteString(f, strings.Replace(text, "ticketing.shownConfig{", "ticketing.Config{", 1))
}

// LogValue logs the settings without the client token.
func (c Config) LogValue() slog.Value { return slog.AnyValue(c.shown()) }

// TLS is one of the three constants, or the result of [CAFile] or [CAPEM]. A broker never falls back to a weaker mode.
type TLS string

// The TLS modes that need no file.
const (
	TLSOff                TLS = "off"
	TLSSystemRoots        TLS = "system-roots"
	TLSInsecureSkipVerify TLS = "insecure-skip-verify" // only for tests
)

// CAFile trusts the certificates in a PEM file. The broker reads the file again before each dial.
func CAFile(path string) TLS { return TLS(absolute(path)) }

// CAPEM trusts the certificates in PEM text, such as a copy of ca.pem from a secret store.
func CAPEM(pem []byte) TLS { return pemPrefix + TLS(pem) }

// No path contains a NUL character.
const pemPrefix = "\x00"

func (t TLS) isPEM() bool { return strings.HasPrefix(string(t), pemPrefix) }

func (t TLS) isFile() bool {
	return t != "" && t != TLSOff && t != TLSSystemRoots && t != TLSInsecureSkipVerify && !t.isPEM()
}

func (t TLS) strength() int {
	switch t {
	case "", TLSOff:
		return 0
	case TLSInsecureSkipVerify:
		return 1
	}
	return 2
}

// A target is a validated Config.
type target struct {
	addresses []string
	clusterID string // empty unless the addresses come from a client.toml that has one
	token     string
	mode      TLS
	ca        []byte
	tls       *tls.Config // nil if off
}

// access keeps the last usable target.
type access struct {
	read      func() (config Config, clusterID string, err *Error)
	tlsSource string // where the user sets tls, such as " in /etc/client.toml"; empty for a Config

	mu      sync.Mutex // locked before the broker's
	last    target
	problem string // why the settings were last ignored, so that it is logged once
}

// reload reads the settings again. If they are unusable or belong to another cluster, it returns the previous ones.
func (b *Broker) reload() target {
	a := b.access
	a.mu.Lock()
	defer a.mu.Unlock()
	next, problem := a.load()
	b.do(func(e *engine) {
		level := slog.LevelWarn
		if foreign := e.identity.checkTarget(next); foreign != nil && next.addresses != nil {
			problem, level = foreign, slog.LevelError
		}
		if problem == nil {
			a.last, a.problem = next, ""
			e.configure(next)
		} else if problem.message != a.problem {
			a.problem = problem.message
			e.report.log(noCall, level, "keeping the previous connection settings", "reason", problem.message)
		}
	})
	return a.last
}

// load reads the settings. If only the TLS setting is unusable, it returns the others with the error.
func (a *access) load() (t target, err *Error) {
	var config Config
	if config, t.clusterID, err = a.read(); err != nil {
		return t, err
	}
	if t.addresses, err = parseAddresses(config.Addrs, keepSpelling); err != nil {
		return t, err
	}
	t.token = cmp.Or(trim(config.Token), config.Token)
	switch t.mode = config.TLS; {
	case t.mode.strength() < a.last.mode.strength():
		return t, invalid("tls", string(t.mode), "as strong as before; restart the program to weaken it")
	case t.mode.isFile() || t.mode.isPEM():
		return t, t.loadCA(a.last, a.tlsSource)
	case t.mode.strength() > 0:
		t.tls = &tls.Config{InsecureSkipVerify: t.mode == TLSInsecureSkipVerify}
	}
	return t, nil
}

func (t *target) loadCA(last target, tlsSource string) *Error {
	var err error
	source := "the CA file " + string(t.mode)
	if t.mode.isPEM() {
		source, t.ca = "the text given to CAPEM", []byte(t.mode[len(pemPrefix):])
	} else if t.ca, err = readFile(string(t.mode)); err != nil {
		return newError(ErrIO, "cannot read the CA file: %s; tls%s must be off, system-roots, insecure-skip-verify "+
			"or the path of the cluster's ca.pem", withoutSecrets(err.Error()), tlsSource).because(err)
	}
	if last.ca != nil && bytes.Equal(t.ca, last.ca) {
		t.tls = last.tls
		return nil
	}
	t.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	if !t.tls.RootCAs.AppendCertsFromPEM(bytes.TrimPrefix(t.ca, []byte(byteOrderMark))) {
		return newError(ErrIO, "%s has no PEM certificate; use the cluster's ca.pem", source)
	}
	return nil
}

const byteOrderMark = "\uFEFF"

// trim removes white space, and the invisible characters that editors and web pages add to copied text.
func trim(text string) string {
	return strings.TrimFunc(text, func(r rune) bool {
		return unicode.IsSpace(r) || strings.ContainsRune(byteOrderMark+"\u200B\u200E\u200F\u2060", r)
	})
}

// A configFile is what FromConfig found. Later changes of the directory or the environment do not affect it.
type configFile struct {
	path      string // empty if the environment alone names the cluster
	overrides Config
}

const configName = "client.toml"

func findConfig(path string) (*configFile, *Error) {
	f := &configFile{overrides: Config{Token: os.Getenv("TICKETING_TOKEN"), TLS: TLS(trim(os.Getenv("TICKETING_TLS")))}}
	if addrs := trim(os.Getenv("TICKETING_ADDRS")); addrs != "" {
		f.overrides.Addrs = []string{addrs}
	}
	if f.overrides.TLS.isFile() {
		f.overrides.TLS = CAFile(string(f.overrides.TLS))
	}
	if path = cmp.Or(path, os.Getenv("TICKETING_CONFIG")); path != "" {
		f.path = absolute(path)
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			f.path = filepath.Join(f.path, configName)
		}
		return f, nil
	}
	places := []string{".", "ticketing-cluster"}
	if base := os.Getenv("XDG_CONFIG_HOME"); base != "" {
		places = append(places, filepath.Join(base, "ticketing"))
	} else if home, err := os.UserHomeDir(); err == nil {
		places = append(places, filepath.Join(home, ".config", "ticketing"))
	}
	for i, place := range places {
		places[i] = absolute(filepath.Join(place, configName))
		if info, err := os.Stat(places[i]); err == nil && !info.IsDir() {
			f.path = places[i]
			return f, nil
		}
	}
	if f.overrides.Addrs == nil {
		return nil, f.problem("no cluster is configured here (looked for %s); set TICKETING_CONFIG or TICKETING_ADDRS, "+
			"or start a cluster with `ticketing dev`", strings.Join(places, ", "))
	}
	return f, nil
}

// read returns the file's cluster ID only if the addresses come from the file too.
func (f *configFile) read() (config Config, clusterID string, err *Error) {
	config = f.overrides
	if f.path != "" && (config.Addrs == nil || config.Token == "" || config.TLS == "") {
		file, err := f.readTOML()
		if err != nil {
			return config, "", err
		}
		if config.Addrs == nil {
			if config.Addrs, err = parseAddresses(file.Addrs, canonicalAddress); err != nil {
				err.message = f.path + " has " + err.message
				return config, "", err
			}
			clusterID = file.clusterID
		}
		config.Token, config.TLS = cmp.Or(config.Token, file.Token), cmp.Or(config.TLS, file.TLS)
	}
	config.Addrs, err = parseAddresses(config.Addrs, canonicalAddress)
	return config, clusterID, err
}

func (f *configFile) tlsSource() string {
	if f.path == "" || f.overrides.TLS != "" {
		return " (TICKETING_TLS)"
	}
	return " in " + f.path
}

// A fileConfig is the content of a client.toml.
type fileConfig struct {
	Config
	clusterID string
}

func (f *configFile) readTOML() (config fileConfig, problem *Error) {
	text, err := readText(f.path)
	if err != nil {
		return config, f.problem("cannot read the configuration: %v; pass the path of the cluster's client.toml", err).because(err)
	}
	table, cause := parseTOML(strings.TrimPrefix(text, byteOrderMark))
	if cause != "" {
		return config, f.problem("%s %s", f.path, cause)
	}
	var tokenFile string
	config.TLS = TLSOff
	fields := map[string]*string{"token": &config.Token, "token_file": &tokenFile, "tls": (*string)(&config.TLS)}
	for _, key := range slices.Sorted(maps.Keys(table)) {
		valid, expected := false, "a string in quotes that is not empty"
		switch field := fields[key]; {
		case key == "addrs":
			config.Addrs, valid = stringList(table[key])
			expected = "a list of strings in quotes"
		case key == "cluster_id":
			config.clusterID, _ = table[key].(string)
			valid, expected = wire.ValidClusterID(config.clusterID), "12 lower-case hex digits in quotes, as in the cluster's node.toml"
		case field == nil:
			return config, f.problem("%s has the unknown key %s; use addrs, token, token_file, tls or cluster_id", f.path, key)
		default:
			*field, valid = table[key].(string)
		}
		if !valid || key == "tls" && (config.TLS == "" || config.TLS.isPEM()) {
			return config, f.problem("%s has an invalid value for %s: it must be %s", f.path, key, expected)
		}
	}
	if config.TLS.isFile() {
		config.TLS = TLS(f.beside(string(config.TLS)))
	}
	switch {
	case tokenFile != "" && config.Token != "":
		problem = f.problem("%s has both token and token_file; remove one of them", f.path)
	case tokenFile != "":
		config.Token, problem = f.readToken(f.beside(tokenFile))
	}
	return config, problem
}

func (f *configFile) readToken(path string) (string, *Error) {
	text, err := readText(path)
	if err != nil {
		return "", f.problem("cannot read the token_file of %s: %v", f.path, err).because(err)
	}
	lines := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
		return trim(line) == "" || strings.HasPrefix(trim(line), "#")
	})
	if len(lines) == 0 {
		return "", f.problem("the token_file of %s is empty, or has only comments; write the client token to it", f.path)
	}
	return strings.Join(lines, "\n"), nil
}

// stringList converts a TOML array of strings, or one string.
func stringList(value any) (list []string, ok bool) {
	items, ok := value.([]any)
	if !ok {
		items = []any{value}
	}
	for _, item := range items {
		text, ok := item.(string)
		if !ok {
			return nil, false
		}
		list = append(list, text)
	}
	return list, true
}

func (f *configFile) beside(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(f.path), path)
}

func (f *configFile) problem(format string, args ...any) *Error {
	err := newError(ErrInvalidInput, "%s", withoutSecrets(fmt.Sprintf(format, args...)))
	err.Field, err.Value, err.Range = "path", withoutSecrets(f.path), "a valid client.toml or its directory"
	return err
}

// withoutSecrets shortens each word that has the form of a generated secret, which a user may type in place of a path.
func withoutSecrets(text string) string {
	return regexp.MustCompile(`[\w-]+`).ReplaceAllStringFunc(text, func(word string) string {
		// 32 bytes in Base64 leave four bits for the last character.
		generated := len(word) == 43 && strings.Contains("AEIMQUYcgkosw048", word[42:])
		if !generated || word == strings.ToLower(word) || word == strings.ToUpper(word) {
			return word
		}
		return word[:4] + "...(hidden)"
	})
}

func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil {
		return full
	}
	return path // Without a current directory, reading it fails with a clear error.
}

// readText reads a UTF-8 file, and normalises its line endings.
func readText(path string) (string, error) {
	data, err := readFile(path)
	if err != nil {
		return "", err
	}
	if !utf8.Valid(data) {
		return "", fmt.Errorf("%s is not UTF-8 text; save it as UTF-8, not as UTF-16 or ANSI", path)
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data)), nil
}

func readFile(path string) ([]byte, error) {
	const sizeMax = 1 << 20
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, sizeMax+1))
	if len(data) > sizeMax {
		return nil, fmt.Errorf("%s is larger than 1 MiB", path)
	}
	return data, err
}
