package tgt

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// ietParams translates target parameters from iscsitarget's names.
type ietParams struct {
	out     [][2]string // with Blockhouse's parameter names
	notes   []string
	clamped bool // clamp out-of-range numbers as ietd does, instead of rejecting them

	interval, timeout string // NOP ping settings, in seconds
}

// add adds a parameter. known is false if there is no parameter with that name. Some known
// parameters are ignored.
func (x *ietParams) add(name, value string) (known bool, err error) {
	switch strings.ToLower(name) {
	case "alias", "wthreads", "type":
		return true, nil
	case "maxsessions":
		if n, err := strconv.ParseUint(value, 0, 32); err != nil || n > 0 {
			x.notes = append(x.notes, "session limits are not supported: use clusteradm acl to control which hosts may log in")
		}
		return true, nil
	case "nopinterval", "noptimeout":
		n, err := strconv.ParseUint(value, 0, 32)
		if err != nil {
			return true, fmt.Errorf("%s=%s: must be a number of seconds", name, value)
		}
		if strings.EqualFold(name, "nopinterval") {
			x.interval = strconv.FormatUint(min(n, 3600), 10)
			x.out = append(x.out, [2]string{"nop_interval", x.interval})
		} else {
			x.timeout = strconv.FormatUint(n, 10)
		}
		return true, nil
	case "queuedcommands":
		name = "MaxQueueCmd"
	}
	i := slices.IndexFunc(api.TargetParams, func(p api.TargetParam) bool { return strings.EqualFold(p.Name, name) })
	if i < 0 || !slices.Contains(targetParams, api.TargetParams[i].Name) {
		return false, nil
	}
	p := &api.TargetParams[i]
	if len(p.Values) == 0 {
		value = x.number(p, value)
	} else {
		words := strings.Split(value, ",")
		for i, w := range words {
			if j := slices.IndexFunc(p.Values, func(v string) bool { return strings.EqualFold(v, w) }); j >= 0 {
				words[i] = p.Values[j]
			}
		}
		value = strings.Join(words, ",")
	}
	if err := api.CheckTargetParam(p.Name, value); err != nil {
		return true, err
	}
	x.out = append(x.out, [2]string{p.Name, value})
	return true, nil
}

// number converts a number to decimal. If x.clamped is set, it also clamps the number to the
// parameter's range.
func (x *ietParams) number(p *api.TargetParam, value string) string {
	n, err := strconv.ParseUint(value, 0, 64)
	if err != nil {
		return value // rejected later, with an error that states the range
	}
	if near := min(max(n, p.Min), p.Max); x.clamped && near != n {
		x.notes = append(x.notes, fmt.Sprintf("%s is out of range; using %d", value, near))
		n = near
	}
	return strconv.FormatUint(n, 10)
}

// list returns the translated parameters. ietd drops a connection NOPTimeout seconds after an
// unanswered ping. Blockhouse uses tgt's parameters, which count pings, so the timeout is converted
// to nop_count.
func (x *ietParams) list() [][2]string {
	every, _ := strconv.Atoi(x.interval)
	after, _ := strconv.Atoi(x.timeout)
	if every == 0 || x.timeout == "" {
		return x.out
	}
	if after == 0 {
		after = every
	}
	return append(x.out, [2]string{"nop_count", strconv.Itoa(min(1+(after+every-1)/every, 100))})
}

// errNull is returned for a nullio LUN, which has no backing store.
var errNull = errors.New("a nullio LUN discards all writes and is not created")

// ietLUN parses the parameters of a LUN. The notes describe the ones that are ignored.
func ietLUN(kv [][2]string) (l *confLUN, notes []string, err error) {
	l = &confLUN{number: -1}
	for _, p := range kv {
		switch strings.ToLower(p[0]) {
		case "path":
			l.path = p[1]
		case "type":
			switch strings.ToLower(p[1]) {
			case "fileio", "blockio":
			case "nullio":
				return nil, nil, errNull
			default:
				return nil, nil, fmt.Errorf("type %s: must be fileio or blockio", p[1])
			}
		case "iomode":
			switch strings.ToLower(p[1]) {
			case "ro":
				l.params = [][2]string{{"readonly", "1"}}
			case "wt":
				off := false
				l.cache = &off // each write is durable before it is acknowledged
			case "wb":
			default:
				return nil, nil, fmt.Errorf("IOMode %s: must be ro, wt or wb", p[1])
			}
		case "blocksize":
			if p[1] != "512" && p[1] != "4096" {
				return nil, nil, fmt.Errorf("BlockSize=%s: must be 512 or 4096", p[1])
			}
			l.block = p[1]
		case "scsiid", "scsisn":
			notes = append(notes, p[0]+": "+noteIdentity)
		case "sectors": // only used by nullio
		default:
			return nil, nil, fmt.Errorf("unknown LUN parameter %q", p[0])
		}
	}
	if l.path == "" {
		return nil, nil, errors.New("Path=FILE is missing")
	}
	return l, notes, nil
}

// readIET parses an ietd.conf. Lines have the form "Key value" and belong to the preceding Target
// line. Like ietd, it ignores surplus words, so a comment may follow a value.
func readIET(fs files, path string) (*conf, error) {
	text, err := fs.text(path)
	if err != nil {
		return nil, err
	}
	r := &ietReader{conf: &conf{}}
	joined, start := "", 0
	for n, raw := range strings.Split(text, "\n") {
		if joined == "" {
			start = n + 1
		}
		if cut, more := strings.CutSuffix(raw, `\`); more && !strings.HasPrefix(strings.TrimSpace(joined+raw), "#") {
			joined += cut + " "
			continue
		}
		line := strings.TrimSpace(joined + raw)
		joined = ""
		if line == "" || line[0] == '#' {
			continue
		}
		if err := r.line(line, &entry{file: path, line: start}); err != nil {
			return nil, err
		}
	}
	r.end()
	return r.conf, cmp.Or(r.access(), errors.Join(r.faults...))
}

// ietReader holds the state of parsing an ietd.conf.
type ietReader struct {
	*conf
	t      *confTarget
	params *ietParams
	isns   *entry // the entry that enables iSNSAccessControl
}

var ietDirectives = []string{"Target", "IncomingUser", "OutgoingUser", "Lun", "Alias", "MaxSessions", "Wthreads",
	"QueuedCommands", "NOPInterval", "NOPTimeout", "iSNSServer", "iSNSAccessControl"}

func (r *ietReader) line(line string, e *entry) error {
	f := strings.Fields(line)
	e.key = f[0]
	if len(f) > 1 && f[1][0] != '#' {
		e.value = f[1]
	}
	lower := strings.ToLower(e.key)
	if e.value == "" && lower != "target" && lower != "lun" {
		known, _ := (&ietParams{}).add(e.key, "")
		if !known && !slices.ContainsFunc(ietDirectives, func(d string) bool { return strings.EqualFold(d, e.key) }) {
			return e.unknown("", ietDirectives, targetParams)
		}
		r.note(e, "ignored, because it has no value")
		return nil
	}

	switch lower {
	case "target":
		return r.target(e)
	case "incominguser", "outgoinguser":
		e.value = strings.Join(f[1:min(len(f), 3)], " ")
		return r.user(e)
	case "lun":
		return r.lun(line, e)
	case "isnsserver":
		r.note(e, noteISNSServer)
		return nil
	case "isnsaccesscontrol":
		on, err := yesValue(e)
		if on {
			r.isns = e
		}
		return err
	}
	if lower == "alias" && r.t != nil {
		_, r.t.alias = cutWord(line)
		r.t.alias, _, _ = strings.Cut(r.t.alias, " #")
		if err := iscsi.CheckAlias(r.t.alias); err != nil {
			return e.errorf("%v", err)
		}
		return nil
	}
	if r.t == nil {
		if known, _ := (&ietParams{}).add(e.key, e.value); known {
			return e.errorf("%s must come after a Target line", e.key)
		}
		return e.unknown("", ietDirectives, targetParams)
	}
	known, err := r.params.add(e.key, e.value)
	switch {
	case err != nil:
		return e.errorf("%v", err)
	case !known:
		return e.unknown("", ietDirectives, targetParams)
	}
	for _, n := range r.params.notes {
		r.note(e, "%s", n)
	}
	r.params.notes = nil
	return nil
}

// end finalizes the most recently read target.
func (r *ietReader) end() {
	if r.t == nil {
		return
	}
	for _, kv := range r.params.list() {
		// The last value wins.
		r.t.params = slices.DeleteFunc(r.t.params, func(x [2]string) bool { return x[0] == kv[0] })
		r.t.params = append(r.t.params, kv)
	}
}

func (r *ietReader) target(e *entry) error {
	if e.value == "" {
		return e.errorf("Target has a missing value: expected iqn.YYYY-MM.reversed.domain[:string]")
	}
	if err := checkTarget(e, e.value); err != nil {
		return err
	}
	if r.has(e.value) {
		return e.errorf("target %s is defined twice", e.value)
	}
	r.end()
	r.t, r.params = &confTarget{at: e, iqn: e.value}, &ietParams{clamped: true}
	r.targets = append(r.targets, r.t)
	return nil
}

func (r *ietReader) user(e *entry) error {
	u, err := r.account(e)
	if err != nil {
		return err
	}
	in, out := &r.incoming, &r.outgoing
	if r.t != nil {
		in, out = &r.t.incoming, &r.t.outgoing
	}
	if strings.EqualFold(e.key, "incominguser") {
		addUser(in, u)
	} else {
		if *out != nil && (*out)[0] != u[0] {
			r.note(e, "set more than once; using the last value")
		}
		*out = &u
	}
	r.checkCHAPDirections(e, *in, *out)
	return nil
}

func (r *ietReader) lun(line string, e *entry) error {
	_, rest := cutWord(line)
	number, rest := cutWord(rest)
	rest, _, _ = strings.Cut(rest, " #")
	rest, _, _ = strings.Cut(rest, "\t#")
	if r.t == nil || rest == "" {
		return e.errorf("expected Lun NUMBER Path=FILE,Type=fileio after a Target line")
	}
	num, err := strconv.ParseUint(number, 10, 15)
	if err != nil || num > 16383 {
		return e.errorf("Lun %s: must be a number from 0 to 16383", number)
	}
	kv, err := params(rest)
	if err != nil {
		return e.errorf("Lun %s: expected NAME=VALUE,…", number)
	}
	l, notes, err := ietLUN(kv)
	if errors.Is(err, errNull) {
		r.notes = append(r.notes, e.errorf("Lun %s, Type=nullio: %v", number, err).Error())
		return nil
	}
	if err != nil {
		return e.errorf("Lun %s: %v", number, err)
	}
	for _, n := range notes {
		r.note(e, "%s", n)
	}
	if slices.ContainsFunc(r.t.luns, func(x *confLUN) bool { return x.number == int(num) }) {
		return e.errorf("Lun %d is given twice", num)
	}
	l.at, l.number, l.share = e, int(num), true // ietd allows a disk in any number of targets
	r.t.luns = append(r.t.luns, l)
	return nil
}

// cutWord splits s into its first word and the rest.
func cutWord(s string) (word, rest string) {
	s = strings.TrimSpace(s)
	i := strings.IndexFunc(s, unicode.IsSpace)
	if i < 0 {
		return s, ""
	}
	return s[:i], strings.TrimSpace(s[i:])
}

// access returns an error if the import could admit initiators that iSNS access control would have
// denied.
func (r *ietReader) access() error {
	if r.isns == nil {
		return nil
	}
	for _, t := range r.targets {
		if len(t.incoming) == 0 {
			return r.isns.errorf("iSNSAccessControl Yes: "+noISNSAccessControl+
				"give the target an IncomingUser, or turn this setting off and use clusteradm acl", t.iqn)
		}
	}
	return nil
}
