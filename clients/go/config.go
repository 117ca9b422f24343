package ticketing

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/BurntSushi/toml"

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

// TLS is one of the three constants, or the result of [CAFile]. A broker never falls back to a weaker mode.
type TLS string

// The TLS modes that need no file.
const (
	TLSOff                TLS = "off"
	TLSSystemRoots        TLS = "system-roots"
	TLSInsecureSkipVerify TLS = "insecure-skip-verify" // only for tests
)

// CAFile trusts the certificates in a PEM file. The broker reads the file again before each dial.
func CAFile(path string) TLS { return TLS(absolute(path)) }

func (t TLS) isFile() bool {
	return t != "" && t != TLSOff && t != TLSSystemRoots && t != TLSInsecureSkipVerify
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
	tokens    []string // the spellings to try
	mode      TLS
	ca        []byte
	tls       *tls.Config // nil if off
}

// access keeps the last usable target.
type access struct {
	read func() (Config, *Error)

	mu      sync.Mutex
	last    target
	problem string
}

// refresh reads the settings again. If they are unusable it returns the previous ones, with an error the first time.
func (a *access) refresh() (target, *Error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	next, err := a.load()
	if err == nil {
		a.last, a.problem = next, ""
	} else if err.message != a.problem {
		a.problem = err.message
		return a.last, err
	}
	return a.last, nil
}

func (a *access) load() (t target, err *Error) {
	config, err := a.read()
	if err != nil {
		return t, err
	}
	if t.addresses, err = parseAddresses(config.Addrs); err != nil {
		return t, err
	}
	// A deployed token may really end in a space.
	t.tokens = slices.Compact([]string{trim(config.Token), config.Token})
	switch t.mode = config.TLS; {
	case t.mode.strength() < a.last.mode.strength():
		return t, invalid("tls", string(t.mode), "as strong as before; restart the program to weaken it")
	case t.mode.isFile():
		return t, t.loadCA(a.last)
	case t.mode.strength() > 0:
		t.tls = &tls.Config{InsecureSkipVerify: t.mode == TLSInsecureSkipVerify}
	}
	return t, nil
}

func (t *target) loadCA(last target) *Error {
	var err error
	if t.ca, err = readFile(string(t.mode)); err != nil {
		return newError(ErrIO, "cannot read the CA file: %v; tls must be off, system-roots, insecure-skip-verify "+
			"or the path of the cluster's ca.pem", err).because(err)
	}
	if last.ca != nil && bytes.Equal(t.ca, last.ca) {
		t.tls = last.tls
		return nil
	}
	t.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	if !t.tls.RootCAs.AppendCertsFromPEM(t.ca) {
		return newError(ErrIO, "the CA file %s has no PEM certificate; use the cluster's ca.pem", string(t.mode))
	}
	return nil
}

const byteOrderMark = '\uFEFF'

func isPadding(r rune) bool { return unicode.IsSpace(r) || r == byteOrderMark }

func trim(text string) string { return strings.TrimFunc(text, isPadding) }

func parseAddresses(lists []string) ([]string, *Error) {
	const allowed = "host, host:port, [ipv6]:port or tcp://host:port, with at most 120 bytes and a port from 1 to 65535"
	var addresses []string
	for _, list := range lists {
		for _, text := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' || isPadding(r) }) {
			address := text
			if scheme, rest, found := strings.Cut(text, "://"); found && strings.EqualFold(scheme, "tcp") {
				address = strings.TrimSuffix(rest, "/")
			}
			if !strings.Contains(address, ":") || strings.HasSuffix(address, "]") {
				address += ":5225"
			}
			if _, host, found := strings.Cut(text, "@"); found {
				return nil, invalid("addrs", "...@"+host, allowed) // What precedes the @ may be a password.
			}
			if !wire.ValidAddress(address) || strings.ContainsAny(address, "/?#") {
				return nil, invalid("addrs", text, allowed)
			}
			if !slices.Contains(addresses, address) {
				addresses = append(addresses, address)
			}
		}
	}
	if len(addresses) == 0 {
		return nil, invalid("addrs", lists, "at least one "+allowed)
	}
	return addresses, nil
}

func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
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

func (f *configFile) read() (Config, *Error) {
	config := f.overrides
	if f.path == "" || config.Addrs != nil && config.Token != "" && config.TLS != "" {
		return config, nil
	}
	var file struct {
		Addrs     addressList `toml:"addrs"`
		Token     string      `toml:"token"`
		TokenFile string      `toml:"token_file"`
		TLS       TLS         `toml:"tls"`
	}
	text, err := readFile(f.path)
	if err != nil {
		return config, f.problem("cannot read the configuration: %v; pass the path of the cluster's client.toml", err).because(err)
	}
	const hint = "; `ticketing config check` explains what is wrong"
	meta, err := toml.Decode(string(text), &file)
	if syntax, ok := err.(toml.ParseError); ok {
		// The parser's own message could quote the client token.
		return config, f.problem("%s is invalid at line %d"+hint, f.path, syntax.Position.Line)
	} else if err != nil {
		return config, f.problem("%s is invalid: %v"+hint, f.path, err)
	} else if unknown := meta.Undecoded(); len(unknown) > 0 {
		return config, f.problem("%s has the unknown key %s"+hint, f.path, unknown[0])
	}
	if file.TokenFile != "" {
		if file.Token != "" {
			return config, f.problem("%s has both token and token_file; remove one of them", f.path)
		}
		token, err := readFile(f.beside(file.TokenFile))
		if err != nil {
			return config, f.problem("cannot read the token_file of %s: %v", f.path, err).because(err)
		}
		if file.Token = strings.TrimRight(string(token), "\r\n"); trim(file.Token) == "" {
			return config, f.problem("the token_file of %s is empty; write the client token to it", f.path)
		}
	}
	if file.TLS.isFile() {
		file.TLS = TLS(f.beside(string(file.TLS)))
	}
	if config.Addrs == nil {
		config.Addrs = file.Addrs
	}
	return Config{config.Addrs, cmp.Or(config.Token, file.Token), cmp.Or(config.TLS, file.TLS)}, nil
}

// An addressList is a TOML array of strings, or one string.
type addressList []string

func (l *addressList) UnmarshalTOML(value any) error {
	items, ok := value.([]any)
	if !ok {
		items = []any{value}
	}
	for _, item := range items {
		text, ok := item.(string)
		if !ok {
			return fmt.Errorf("the address %v is not a string", item)
		}
		*l = append(*l, text)
	}
	return nil
}

func (f *configFile) beside(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(f.path), path)
}

func (f *configFile) problem(format string, args ...any) *Error {
	err := newError(ErrInvalidInput, format, args...)
	err.Field, err.Value, err.Range = "path", f.path, "a valid client.toml or its directory"
	return err
}

func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil {
		return full
	}
	return path // Without a current directory, reading it fails with a clear error.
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
