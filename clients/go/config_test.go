package ticketing

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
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
		"a token file":          {texts{cluster: "addrs = 'right'\ntoken_file = 't'", "ticketing-cluster/t": "secret\r\n"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			inEmptyHome(t, test.files, test.variables)
			file, err := findConfig("")
			if err != nil {
				t.Fatal(err)
			}
			t.Chdir(t.TempDir())
			if got, err := file.read(); err != nil || !reflect.DeepEqual(got, Config{Addrs: []string{"right"}, Token: "secret"}) {
				t.Errorf("got %+v, %v", got, err)
			}
		})
	}
}

func TestABadConfigurationSaysWhatIsWrongAndShowsNoSecret(t *testing.T) {
	for want, text := range (texts{
		"no cluster is configured here": "",
		"invalid at line 2":             "addrs = ['a']\ntoken = hunter2",
		"unknown key tokn":              "addrs = ['a']\ntokn = 'hunter2'",
		"both token and token_file":     "addrs = ['a']\ntoken = 'hunter2'\ntoken_file = 't'",
		"cannot read the token_file":    "addrs = ['a']\ntoken_file = 't'",
		"at least one":                  "token = 'hunter2'",
		"...@a":                         "addrs = ['tcp://me:hunter2@a']",
		"larger than 1 MiB":             strings.Repeat("#", 1<<20+1),
	}) {
		t.Run(want, func(t *testing.T) {
			files := texts{}
			if text != "" {
				files["client.toml"] = text
			}
			inEmptyHome(t, files, nil)
			_, err := FromConfig("")
			if !errors.Is(err, ErrInvalidInput) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter") {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestAddressesGetTheDefaultPort(t *testing.T) {
	got, err := parseAddresses([]string{"a, [::1] tcp://b:7/", "a:5225"})
	if want := []string{"a:5225", "[::1]:5225", "b:7"}; err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
}
