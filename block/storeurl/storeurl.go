// Package storeurl parses and formats backing store URLs, which specify where a volume's data is
// stored and how it is accessed. The package is pure, because the Raft state machine must validate
// these URLs identically on every node. Package block/store opens them.
//
//	file:/PATH[?cache=direct|sync|buffered][&integrity=on|off]
//	block:/dev/NAME[?…as file]
//	lvm:GROUP/VOLUME[?integrity=on|off]   an LVM2 logical volume
//	mem:                                  in memory and lost with the process, for tests
//	nbd://HOST[:PORT]/EXPORT[?integrity=on|off][&reconnect=30s]
//	nbd+unix:///EXPORT?socket=/PATH[&…as nbd]
//	fault:[OPTIONS@]URL                   injects errors, delays or wrong data, for tests
//	powercut:URL                          a write cache that is lost with the process, for tests
//
// In a path, '%', '?', '#' and control characters are escaped as %XX.
package storeurl

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

// Scheme is the kind of a store.
type Scheme string

// Supported schemes.
const (
	File     Scheme = "file"
	Block    Scheme = "block"
	LVM      Scheme = "lvm" // since cluster format 2
	Mem      Scheme = "mem"
	NBD      Scheme = "nbd"
	NBDUnix  Scheme = "nbd+unix"
	Fault    Scheme = "fault"
	PowerCut Scheme = "powercut"
)

// DefaultNBDPort is the port that IANA has assigned to NBD.
const DefaultNBDPort = "10809"

// maxLen is the maximum length of a URL. It allows for a path of 4095 bytes plus wrapper prefixes.
const maxLen = 8 << 10

// URL is a parsed store URL. It must not be modified after Parse has returned it.
type URL struct {
	Scheme Scheme
	Path   string // file, block: absolute path; nbd+unix: socket path
	Addr   string // nbd: HOST:PORT
	Export string // nbd, nbd+unix; empty selects the server's default
	Group  string // lvm
	Volume string // lvm
	// Opts holds the options that were given, except integrity and socket.
	Opts map[string]string
	// Integrity is the option of that name: "", "on" or "off".
	Integrity string
	Inner     *URL // fault, powercut
}

// option validates the value of an option.
type option func(v string) error

func oneOf(words ...string) option {
	return func(v string) error {
		if !slices.Contains(words, v) {
			return fmt.Errorf("invalid value %q: must be one of %s", v, strings.Join(words, ", "))
		}
		return nil
	}
}

func number(v string) error {
	if n, err := strconv.ParseInt(v, 10, 64); err != nil || n < 0 {
		return fmt.Errorf("invalid value %q: must be a non-negative integer", v)
	}
	return nil
}

func duration(limit time.Duration) option {
	return func(v string) error {
		if d, err := time.ParseDuration(v); err != nil || d < 0 || d > limit {
			return fmt.Errorf("invalid value %q: must be a duration from 0s to %v", v, limit)
		}
		return nil
	}
}

// Ops lists the operations accepted by fault:on=. Several can be joined with '+'.
var Ops = []string{"read", "write", "flush", "unmap", "zeroes", "extents", "any"}

func ops(v string) error {
	for w := range strings.SplitSeq(v, "+") {
		if err := oneOf(Ops...)(w); err != nil {
			return err
		}
	}
	return nil
}

// options lists the valid options of each scheme.
var options = map[Scheme]map[string]option{
	File:    {"cache": oneOf("direct", "sync", "buffered"), "integrity": oneOf("on", "off")},
	Block:   {"cache": oneOf("direct", "sync", "buffered"), "integrity": oneOf("on", "off")},
	LVM:     {"integrity": oneOf("on", "off")},
	Mem:     {},
	NBD:     {"integrity": oneOf("on", "off"), "reconnect": duration(10 * time.Minute)},
	NBDUnix: {"integrity": oneOf("on", "off"), "reconnect": duration(10 * time.Minute), "socket": nil},
	Fault: {"on": ops, "err": oneOf("io", "nospace", "checksum"), "off": number, "len": number, "skip": number,
		"times": number,
		"delay": duration(time.Minute), "corrupt": oneOf("yes")},
	PowerCut: {},
}

// Schemes returns all schemes, sorted.
func Schemes() []string {
	var out []string
	for s := range options {
		out = append(out, string(s))
	}
	slices.Sort(out)
	return out
}

// Parse parses a store URL. The error names any unknown scheme or option.
func Parse(s string) (*URL, error) {
	if len(s) > maxLen {
		return nil, fmt.Errorf("backing store URL of %d bytes is too long: the limit is %d", len(s), maxLen)
	}
	u, err := parse(s, 0)
	if err != nil && len(redact.Passwords(s)) > 0 { // the error may quote a part of the password
		return nil, fmt.Errorf("invalid backing store %q: a backing store URL cannot contain a password", redact.Text(s))
	}
	if err != nil {
		return nil, fmt.Errorf("backing store %q: %w", s, err)
	}
	return u, nil
}

func parse(s string, depth int) (*URL, error) {
	word, rest, ok := strings.Cut(s, ":")
	sch := Scheme(word)
	known := options[sch]
	if !ok || known == nil {
		return nil, fmt.Errorf("unknown type %q: use %s", word,
			"file:/path, block:/dev/name, nbd://host/export, nbd+unix:///export?socket=/path, lvm:group/volume or mem:")
	}
	u := &URL{Scheme: sch}
	if sch == Fault || sch == PowerCut {
		if depth == 4 {
			return nil, errors.New("more than four nested wrappers")
		}
		w, _, _ := strings.Cut(rest, ":")
		if options[Scheme(w)] == nil {
			opts, inner, ok := strings.Cut(rest, "@")
			if !ok {
				return nil, fmt.Errorf("%s: must be followed by the backing store to wrap, as in %s:file:/path", sch, sch)
			}
			if err := u.options(opts); err != nil {
				return nil, err
			}
			rest = inner
		}
		var err error
		u.Inner, err = parse(rest, depth+1)
		return u, err
	}
	rest, query, _ := strings.Cut(rest, "?")
	if err := u.options(query); err != nil {
		return nil, err
	}
	var err error
	switch sch {
	case File, Block:
		u.Path, err = absolute(rest)
	case Mem:
		if rest != "" {
			err = errors.New("mem: does not take a name; its size is that of the volume")
		}
	case LVM:
		err = u.lvm(rest)
	case NBD:
		err = u.nbd(rest)
	case NBDUnix:
		err = u.nbdUnix(rest)
	}
	return u, err
}

func (u *URL) options(query string) error {
	if query == "" {
		return nil
	}
	for kv := range strings.SplitSeq(query, "&") {
		k, v, _ := strings.Cut(kv, "=")
		v, err := url.PathUnescape(v)
		if err != nil {
			return fmt.Errorf("option %s: %w", k, err)
		}
		check, ok := options[u.Scheme][k]
		if !ok {
			return fmt.Errorf("%s: unknown option %q; valid options: %s",
				u.Scheme, k, cmpOr(strings.Join(slices.Sorted(maps.Keys(options[u.Scheme])), ", "), "none"))
		}
		if check != nil {
			if err := check(v); err != nil {
				return fmt.Errorf("option %s: %w", k, err)
			}
		}
		if _, twice := u.Opts[k]; twice || k == "integrity" && u.Integrity != "" {
			return fmt.Errorf("option %s is given twice", k)
		}
		if k == "integrity" {
			u.Integrity = v
			continue
		}
		if u.Opts == nil {
			u.Opts = map[string]string{}
		}
		u.Opts[k] = v
	}
	return nil
}

func cmpOr(a, b string) string {
	if a == "" {
		return b
	}
	return a
}

func absolute(s string) (string, error) {
	p, err := url.PathUnescape(s)
	switch {
	case err != nil:
		return "", fmt.Errorf("path: %w (write %% as %%25)", err)
	case !strings.HasPrefix(p, "/") || len(p) < 2:
		return "", errors.New("the path must be absolute")
	case len(p) > 4095 || strings.ContainsRune(p, 0):
		return "", errors.New("the path must be at most 4095 bytes long and must not contain a NUL byte")
	}
	return p, nil
}

// lvm parses GROUP/VOLUME. The full validation of the names is left to LVM2.
func (u *URL) lvm(rest string) error {
	group, volume, _ := strings.Cut(rest, "/")
	for _, s := range []string{group, volume} {
		if s == "" || len(s) > 127 ||
			strings.Trim(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+_.-") != "" {
			return errors.New("expected lvm:group/volume")
		}
	}
	u.Group, u.Volume = group, volume
	return nil
}

func (u *URL) nbd(rest string) error {
	x, ok := strings.CutPrefix(rest, "//")
	host, export, _ := strings.Cut(x, "/")
	if !ok || host == "" {
		return errors.New("expected nbd://host:port/export")
	}
	h, p, err := net.SplitHostPort(host)
	if err != nil {
		h, p = strings.Trim(host, "[]"), DefaultNBDPort
	}
	if n, err := strconv.ParseUint(p, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("invalid port %q: must be 1 to 65535", p)
	}
	if h == "" || strings.ContainsAny(h, "@ /[]") || strings.ContainsFunc(h, func(r rune) bool { return r <= ' ' }) {
		return fmt.Errorf("invalid host %q: must be a host name or an IP address, with IPv6 in brackets", h)
	}
	u.Addr = net.JoinHostPort(strings.ToLower(h), p)
	return u.export(export)
}

func (u *URL) nbdUnix(rest string) error {
	x, ok := strings.CutPrefix(rest, "///")
	if !ok {
		return errors.New("expected nbd+unix:///export?socket=/path")
	}
	var err error
	if u.Path, err = absolute(url.PathEscape(u.Opts["socket"])); err != nil {
		return fmt.Errorf("option socket: %w", err)
	}
	if delete(u.Opts, "socket"); len(u.Opts) == 0 {
		u.Opts = nil
	}
	return u.export(x)
}

// export parses an export name, which has at most 4096 bytes (NBD protocol, "Terminology").
func (u *URL) export(s string) error {
	e, err := url.PathUnescape(s)
	if err != nil || len(e) > 4096 || strings.ContainsRune(e, 0) {
		return fmt.Errorf("invalid export name %q: must be at most 4096 bytes without a NUL byte (write %% as %%25)", s)
	}
	u.Export = e
	return nil
}

// escape escapes a path or an export name for Parse.
func escape(s string) string {
	var b strings.Builder
	for i := range len(s) {
		if c := s[i]; c == '%' || c == '?' || c == '#' || c < 0x20 || c == 0x7f {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// ForPath returns the URL of a file or device, escaped as necessary.
func ForPath(s Scheme, p string) string { return string(s) + ":" + escape(p) }

// String returns the canonical form of the URL. It omits the integrity option, which belongs to the
// volume.
func (u *URL) String() string {
	var b strings.Builder
	b.WriteString(string(u.Scheme) + ":")
	var q []string
	for _, k := range slices.Sorted(maps.Keys(u.Opts)) {
		q = append(q, k+"="+strings.NewReplacer("&", "%26", "@", "%40", "=", "%3D").Replace(escape(u.Opts[k])))
	}
	query := strings.Join(q, "&")
	if u.Inner != nil {
		if query != "" {
			b.WriteString(query + "@")
		}
		return b.String() + u.Inner.String()
	}
	switch u.Scheme {
	case File, Block:
		b.WriteString(escape(u.Path))
	case LVM:
		b.WriteString(u.Group + "/" + u.Volume)
	case NBD:
		b.WriteString("//" + u.Addr + "/" + escape(u.Export))
	case NBDUnix:
		b.WriteString("///" + escape(u.Export))
		query = strings.Trim("socket="+strings.ReplaceAll(escape(u.Path), "&", "%26")+"&"+query, "&")
	}
	if query != "" {
		b.WriteString("?" + query)
	}
	return b.String()
}

// Base returns the innermost URL, without wrappers.
func (u *URL) Base() *URL {
	for u.Inner != nil {
		u = u.Inner
	}
	return u
}

// WantsIntegrity returns the integrity option of the base URL: "", "on" or "off".
func (u *URL) WantsIntegrity() string { return u.Base().Integrity }

// Key identifies the underlying storage, so URLs with the same key refer to the same store. The key
// is empty for mem:, which is never shared. shared reports whether the key means the same on every
// node. Otherwise it is local to one node.
func (u *URL) Key() (key string, shared bool) {
	b := u.Base()
	switch b.Scheme {
	case File, Block:
		return path.Clean(b.Path), false
	case LVM:
		return "lvm " + b.Group + "/" + b.Volume, false
	case NBD:
		return "nbd " + b.Addr + " " + b.Export, true
	case NBDUnix:
		return "nbd " + path.Clean(b.Path) + " " + b.Export, false
	}
	return "", false
}

// OwnSize reports whether the store has its own size, which the volume adopts. Otherwise the store
// is created with the volume's size.
func (u *URL) OwnSize() bool { return u.Base().Scheme != Mem }
