package ticketing

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

// inEmptyHome runs a test in a directory with the given files, without the user's own settings.
func inEmptyHome(t *testing.T, files, variables map[string]string) string {
	home := t.TempDir()
	t.Chdir(home)
	for _, name := range []string{"TICKETING_CONFIG", "TICKETING_ADDRS", "TICKETING_TOKEN", "TICKETING_TLS", "XDG_CONFIG_HOME"} {
		t.Setenv(name, variables[name])
	}
	t.Setenv("HOME", home)
	for path, text := range files {
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return home
}

type texts = map[string]string

func TestFindingTheConfiguration(t *testing.T) {
	const here, cluster, user = "client.toml", "ticketing-cluster/client.toml", ".config/ticketing/client.toml"
	const right, wrong = "addrs = ['right']\ntoken = 'secret'", "addrs = ['wrong']"
	for name, test := range map[string]struct{ files, variables texts }{
		"the current directory": {texts{here: right, cluster: wrong, user: wrong}, nil},
		"the cluster directory": {texts{cluster: right, user: wrong}, nil},
		"the user's directory":  {texts{user: right}, nil},
		"XDG_CONFIG_HOME":       {texts{"x/ticketing/client.toml": right, user: wrong}, texts{"XDG_CONFIG_HOME": "x"}},
		"a named directory":     {texts{"x/client.toml": right, here: wrong}, texts{"TICKETING_CONFIG": "x"}},
		"only variables":        {nil, texts{"TICKETING_ADDRS": "right", "TICKETING_TOKEN": "secret"}},
		"variables and a file":  {texts{here: wrong + "\ntoken = 'secret'"}, texts{"TICKETING_ADDRS": "right"}},
		"a byte order mark":     {texts{here: "\uFEFF" + right}, nil},
		"a token file":          {texts{cluster: "addrs = 'right'\ntoken_file = 't'", "ticketing-cluster/t": "# shop\r\n\r\nsecret\r\n # old"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			inEmptyHome(t, test.files, test.variables)
			file, err := findConfig("")
			if err != nil {
				t.Fatal(err)
			}
			t.Chdir(t.TempDir())
			if got, _, err := file.read(); err != nil || !reflect.DeepEqual(got.Addrs, []string{"right:5225"}) || got.Token != "secret" {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}

func TestABadConfigurationSaysWhatIsWrongAndShowsNoSecret(t *testing.T) {
	for want, text := range (texts{
		"no cluster is configured here":        "",
		"invalid at line 2":                    "addrs = ['a']\ntoken = hunter2",
		"unknown key tokn":                     "addrs = ['a']\ntokn = 'hunter2'",
		"unknown key Token":                    "addrs = ['a']\nToken = 'hunter2'",
		"both token and token_file":            "addrs = ['a']\ntoken = 'hunter2'\ntoken_file = 't'",
		"cannot read the token_file":           "addrs = ['a']\ntoken_file = 't'",
		"/Aaaa...(hidden)":                     "addrs = ['a']\ntoken_file = 'Aaaahunter" + strings.Repeat("A", 33) + "'",
		"/" + strings.Repeat("Ab", 21) + "z":   "addrs = ['a']\ntoken_file = '" + strings.Repeat("Ab", 21) + "z'",
		"at least one":                         "token = 'hunter2'",
		"...@a":                                "addrs = ['tcp://me:hunter2@a']",
		"line 2, column 9: expected value":     "addrs = ['a']\ntoken = hunter",
		"Key (hidden) has already":             "addrs = ['a']\naddrs = ['a']",
		"line 1, column 9":                     "token = \u201chunter2\u201d",
		"nested too deeply":                    strings.Repeat("a.", 100_000) + "a = 1",
		"is nested too deeply":                 "token = 'hunter2'\naddrs = " + strings.Repeat("[", 100_000),
		"nested too deeply; check":             "a = " + strings.Repeat("{a = ", 100_000),
		"not as UTF-16 or ANSI":                "token = 'hunter\xe9'",
		"unknown key a;":                       strings.Repeat("a.", 15) + "a = '''" + strings.Repeat("[.", 99) + "'''",
		"value for token: it must be a string": "addrs = ['a']\ntoken = 1",
		"value for cluster_id: it must be 12":  "addrs = ['a']\ncluster_id = 'hunter2'",
		"value for cluster_id":                 "addrs = ['a']\ncluster_id = 123456789012",
		"larger than 1 MiB":                    strings.Repeat("#", 1<<20+1),
	}) {
		t.Run(want, func(t *testing.T) {
			files := texts{}
			if text != "" {
				files["client.toml"] = text
			}
			home := inEmptyHome(t, files, nil)
			_, err := FromConfig("")
			if !errors.Is(err, ErrInvalidInput) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter") ||
				!strings.Contains(err.Error(), filepath.Join(home, "client.toml")) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestAddressesFromAProgramKeepTheirSpellingAndGetTheDefaultPort(t *testing.T) {
	got, err := parseAddresses([]string{"a, [::1] tcp://b:7/ Node:1", "a:5225 fd00::1"}, keepSpelling)
	if want := []string{"a:5225", "[::1]:5225", "b:7", "Node:1", "[fd00::1]:5225"}; err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
}

// A vectorFile is a JSON string, or an object with its bytes in hexadecimal.
type vectorFile string

func (f *vectorFile) UnmarshalJSON(data []byte) error {
	var binary struct{ Hex string }
	if json.Unmarshal(data, &binary) != nil {
		return json.Unmarshal(data, (*string)(f))
	}
	decoded, err := hex.DecodeString(binary.Hex)
	*f = vectorFile(decoded)
	return err
}

func TestClientTOMLIsReadAsInEveryLibrary(t *testing.T) {
	var vectors struct {
		Cases []struct {
			Name, Token string
			Files       map[string]vectorFile
			Addrs       []string
			TLS         any
			Error       *string
			ClusterID   string `json:"cluster_id"`
		}
	}
	data, err := os.ReadFile("../../tests/conformance/vectors/client_toml.json")
	if err := errors.Join(err, json.Unmarshal(data, &vectors)); err != nil || len(vectors.Cases) == 0 {
		t.Fatal("no vectors:", err)
	}
	for _, want := range vectors.Cases {
		t.Run(want.Name, func(t *testing.T) {
			files := texts{}
			for name, content := range want.Files {
				files[name] = string(content)
			}
			home := inEmptyHome(t, files, nil)
			file, err := findConfig(home)
			if err != nil {
				t.Fatal(err)
			}
			got, err := (&access{read: file.read}).load()
			if want.Error != nil {
				// The directory's name contains the test's name.
				if err == nil || err.Kind != ErrInvalidInput || strings.Contains(err.message, "s3cret") ||
					!strings.Contains(strings.ToLower(strings.ReplaceAll(err.message, home, "")), strings.ToLower(*want.Error)) {
					t.Errorf("got %v, want an error about %q", err, *want.Error)
				}
				return
			}
			if ca, ok := want.TLS.(map[string]any); ok {
				want.TLS = filepath.Join(home, ca["file"].(string))
			}
			if err != nil || !reflect.DeepEqual(got.addresses, want.Addrs) || got.token != want.Token || string(got.mode) != want.TLS ||
				got.clusterID != want.ClusterID {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}

func TestAShortWaitNamesAMissingTLSSetting(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // A node with TLS waits for the client too.
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	home := inEmptyHome(t, texts{"client.toml": fmt.Sprintf("addrs = '%s'", silent.Addr())}, nil)
	broker, err := FromConfig("", WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer broker.Close()
	for connected := false; !connected; time.Sleep(time.Millisecond) {
		broker.do(func(e *engine) { connected = e.slots[0].pending != "" })
	}
	_, err = broker.Lock(t.Context(), "key", MaxWait(time.Millisecond))
	if want := "if the node uses TLS, set tls in " + filepath.Join(home, "client.toml"); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v", err)
	}
}

func TestACommentInATokenFileIsNoToken(t *testing.T) {
	inEmptyHome(t, texts{"client.toml": "addrs = 'a'\ntoken_file = 't'", "t": byteOrderMark + "# shop\n\n\t# old\n"}, nil)
	if _, err := FromConfig(""); !errors.Is(err, ErrInvalidInput) || !strings.Contains(err.Error(), "only comments") {
		t.Errorf("got %v", err)
	}
}
