package tgt

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
)

// version is the version of tgt that these commands imitate. -V prints it.
const version = "1.0.85"

var tgtadmOptions = []getopt.Option{
	getopt.Flag("debug", 'd'), getopt.Flag("help", 'h'), getopt.Flag("version", 'V'), getopt.Value("lld", 'L'),
	getopt.Value("op", 'o'), getopt.Value("mode", 'm'), getopt.Value("tid", 't'), getopt.Value("sid", 's'),
	getopt.Value("cid", 'c'), getopt.Value("lun", 'l'), getopt.Value("name", 'n'), getopt.Value("value", 'v'),
	getopt.Value("backing-store", 'b'), getopt.Value("bstype", 'E'), getopt.Value("bsopts", 'S'),
	getopt.Value("bsoflags", 'f'), getopt.Value("blocksize", 'y'), getopt.Value("targetname", 'T'),
	getopt.Value("initiator-address", 'I'), getopt.Value("initiator-name", 'Q'), getopt.Value("user", 'u'),
	getopt.Value("password", 'p'), getopt.Value("host", 'H'), getopt.Flag("force", 'F'),
	getopt.Flag("outgoing", 'O'), getopt.Value("params", 'P'), getopt.Value("bus", 'B'),
	getopt.Value("device-type", 'Y'), getopt.Value("control-port", 'C'),
}

var modes = map[string]string{"system": "system", "sys": "system", "target": "target", "tgt": "target",
	"logicalunit": "logicalunit", "lu": "logicalunit", "portal": "portal", "pt": "portal", "session": "session",
	"sess": "session", "connection": "connection", "conn": "connection", "account": "account", "lld": "lld"}

// ops lists the operations in the order of their numbers in tgtadm, because one error message
// prints the number.
var ops = []string{"new", "delete", "show", "bind", "unbind", "update", "stat", "start", "stop"}

// request is a parsed command line.
type request struct {
	op, mode, lld string
	given         map[byte]bool // by option letter
	order         []byte        // option letters in command line order
	val           map[byte]string
	tid, lun      int // -1: not given
	sid, cid      int64
	block         int
}

func (r *request) has(letter byte) bool { return r.given[letter] }

func (r *request) s(letter byte) string { return r.val[letter] }

// done is a pseudo-error that ends a run successfully after printing text, as for --help and
// --version.
type done struct{ text string }

func (d done) Error() string { return d.text }

func number(o getopt.Option, s string, limit int64) (int64, error) {
	n, err := strconv.ParseInt(s, 0, 64)
	switch {
	case errors.Is(err, strconv.ErrRange), err == nil && n > limit:
		return 0, usage("-%c argument value '%s' out of range", o.Short, s)
	case err != nil, n < 0, strings.ContainsAny(s, "_bBoO"): // reject literals that Go accepts but C does not
		return 0, usage("-%c argument value '%s' invalid", o.Short, s)
	}
	return n, nil
}

// parse parses a tgtadm command line.
func parse(args []string) (*request, error) {
	args = slices.Clone(args)
	for i, a := range args {
		// Accept -lld for --lld, because a tutorial spells it that way.
		if a == "-lld" {
			args[i] = "--lld"
		}
	}
	ps, err := parseOptions("tgtadm", tgtadmOptions, args)
	r := &request{given: map[byte]bool{}, val: map[byte]string{}, tid: -1, lun: -1, sid: -1, cid: -1, lld: "iscsi"}
	for _, p := range ps {
		o := p.Option
		if o.Long == "" {
			return nil, usage("tgtadm: unrecognized option '%s'", p.Arg)
		}
		r.given[o.Short], r.val[o.Short], r.order = true, p.Arg, append(r.order, o.Short)
		var n int64
		var perr error
		switch o.Short {
		case 'h':
			return nil, done{help}
		case 'V':
			return nil, done{version + "\n"}
		case 'L':
			r.lld = p.Arg
		case 'o':
			if !slices.Contains(ops, p.Arg) {
				return nil, &failure{"unknown operation: " + p.Arg, 1, nil}
			}
			r.op = p.Arg
		case 'm':
			if r.mode = modes[p.Arg]; r.mode == "" {
				return nil, &failure{"unknown mode: " + p.Arg, 1, nil}
			}
		case 't':
			if n, perr = number(o, p.Arg, math.MaxInt32); perr == nil && n == 0 {
				return nil, fail("'tid' cannot be 0")
			}
			r.tid = int(n)
		case 'l':
			n, perr = number(o, p.Arg, 16383)
			r.lun = int(n)
		case 's':
			r.sid, perr = number(o, p.Arg, math.MaxInt64)
		case 'c':
			r.cid, perr = number(o, p.Arg, math.MaxInt32)
		case 'H':
			_, perr = number(o, p.Arg, math.MaxInt32)
		case 'C':
			_, perr = number(o, p.Arg, math.MaxInt16) // tgtd's control port; unused, because there is one daemon
		}
		if perr != nil {
			return nil, perr
		}
	}
	if err != nil {
		return nil, err
	}
	if err := r.check(); err != nil {
		return nil, err
	}
	if r.has('y') {
		n, err := number(getopt.Option{Short: 'y'}, r.s('y'), math.MaxInt32)
		if err != nil {
			return nil, err
		}
		r.block = int(n)
	}
	return r, nil
}

// syntax describes the options of one operation in one mode, as the tgtadm client validates them.
type syntax struct {
	letters string // allowed option letters; "*" leaves validation to the daemon
	never   bool   // the mode does not have this operation
	text    string // error for a disallowed option; empty means notAllowed
}

const (
	notAllowed   = "%[1]s mode: option '-%[2]c' is not allowed/supported"
	notSupported = "option '-%[2]c' not supported in %[1]s mode"
)

// syntaxes holds the syntax by mode and operation. A missing entry means that the mode does not
// have the operation, except that the modes session and connection accept anything. The table was
// captured from the original tool, and its test covers every mode, operation and option.
var syntaxes = map[string]syntax{
	"system update": {letters: "nv"}, "system delete": {letters: "*"}, "system show": {letters: "*"},
	"system stat": {letters: "*"}, "target new": {letters: "tT"}, "target delete": {letters: "tF"},
	"target show": {letters: "t"}, "target stat": {letters: "t"}, "target bind": {letters: "tIQHB"},
	"target unbind": {letters: "tIQHB"}, "target update": {letters: "tnv"}, "logicalunit new": {letters: "tlbESfyY"},
	"logicalunit delete": {letters: "tl"}, "logicalunit stat": {letters: "tl"},
	"logicalunit update": {letters: "tlfyP", text: notSupported}, "portal new": {letters: "P"},
	"portal delete": {letters: "P"}, "portal show": {text: notSupported}, "account new": {letters: "fup"},
	"account delete": {letters: "u"}, "account show": {}, "account bind": {letters: "tuO"},
	"account unbind": {letters: "tuO"}, "lld show": {}, "lld start": {}, "lld stop": {},
}

func (r *request) syntax() syntax {
	if r.mode == "session" || r.mode == "connection" {
		return syntax{letters: "*"}
	}
	x, ok := syntaxes[r.mode+" "+r.op]
	x.never = !ok
	return x
}

// check performs the validation that the original tool does before it contacts its daemon, in the
// same order.
func (r *request) check() error {
	switch {
	case r.op == "":
		return fail("specify the operation type")
	case r.mode == "":
		return fail("specify the mode")
	case r.tid < 0 && (r.mode == "target" && r.op != "show" || r.mode == "logicalunit"):
		return fail("'tid' option is necessary")
	case r.mode == "logicalunit" && r.lun < 0:
		return fail("'lun' option is necessary")
	}
	x := r.syntax()
	switch {
	case x.never && r.mode == "lld":
		return fail(fmt.Sprintf("option %d not supported in lld mode", slices.Index(ops, r.op)))
	case x.never:
		return fail(fmt.Sprintf("operation %s not supported in %s mode", r.op, r.mode))
	case x.text == "":
		x.text = notAllowed
	}
	for _, l := range r.order {
		if x.letters != "*" && !strings.ContainsRune(x.letters+"CdLmo", rune(l)) {
			return fail(fmt.Sprintf(x.text, r.mode, l))
		}
	}
	switch r.mode + " " + r.op {
	case "target new":
		if !r.has('T') {
			return fail("creating new target requires a name, use --targetname")
		}
	case "target bind", "target unbind":
		if !r.has('I') && !r.has('Q') && !r.has('B') && !r.has('H') {
			return fail(r.op + " operation requires initiator-address, initiator-nameor bus")
		}
	case "target update", "system update":
		if !r.has('n') || !r.has('v') {
			return fail("update operation requires 'name' and 'value' options")
		}
	case "portal new", "portal delete":
		if !r.has('P') {
			return fail("you must specify --param portal=<portal>")
		}
	case "account new":
		if !r.has('u') || !r.has('p') {
			return fail("'user' and 'password' options are required")
		}
	case "account delete", "account bind", "account unbind":
		if !r.has('u') {
			return fail("'user' option is necessary") // tgtd crashes on a delete without a user
		}
	}
	return nil
}

// Tgtadm runs tgtadm and returns its exit code.
func Tgtadm(ctx context.Context, args []string, o IO) int {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s := newSession(ctx, "tgtadm", o)
	defer s.cl.Close()
	r, err := parse(args)
	if d, ok := err.(done); ok { //nolint:errorlint // never wrapped
		s.print(d.text)
		return 0
	}
	if err == nil {
		err = s.do(r)
	}
	return s.report(err)
}

// handlers maps a mode and operation to its handler.
var handlers = map[string]func(*session, *request) error{
	"target new": (*session).targetNew, "target delete": (*session).targetDelete, "target show": (*session).targetShow,
	"target bind": (*session).targetBind, "target unbind": (*session).targetBind,
	"target update": (*session).targetUpdate, "target stat": (*session).stat, "logicalunit new": (*session).lunNew,
	"logicalunit delete": (*session).lunDelete, "logicalunit update": (*session).lunUpdate,
	"logicalunit stat": (*session).stat, "account new": (*session).accountNew,
	"account delete": (*session).accountDelete, "account bind": (*session).accountBind,
	"account unbind": (*session).accountBind, "account show": (*session).accountShow,
	"system show": (*session).systemShow, "system stat": (*session).stat, "system update": (*session).systemUpdate,
	"system delete": (*session).systemDelete, "portal show": (*session).portalShow,
	"portal new": (*session).portalChange, "portal delete": (*session).portalChange, "lld show": (*session).lldShow,
	"lld start": (*session).lldChange, "lld stop": (*session).lldChange, "connection show": (*session).connShow,
	"connection delete": (*session).connDelete, "connection stat": (*session).connStat,
	"session show": (*session).sessionShow, "session stat": (*session).sessionStat,
}

func (s *session) do(r *request) error {
	if _, err := s.status(); err != nil {
		return err
	}
	if r.lld != "iscsi" {
		return fail("can't find the driver")
	}
	h := handlers[r.mode+" "+r.op]
	if h == nil {
		return invalid("operation %s is not supported in %s mode", r.op, r.mode)
	}
	return h(s, r)
}

const help = `tgtadm (clusterd), compatible with version ` + version + `

Usage: tgtadm --lld iscsi --mode MODE --op OP [OPTION]...
  target       new --tid N --targetname IQN | delete --tid N [--force] | show [--tid N]
               update --tid N --name KEY --value VALUE
               bind, unbind --tid N --initiator-address ADDR|CIDR|ALL or --initiator-name IQN
  logicalunit  new --tid N --lun N --backing-store FILE|DEVICE|volume:NAME [--blocksize 512|4096]
               delete --tid N --lun N | update --tid N --lun N --params readonly=1,removable=1
  account      new --user U --password P | delete --user U | show
               bind, unbind [--tid N] --user U [--outgoing]     omit --tid for discovery
  connection   show --tid N | delete --tid N --sid N --cid N
  portal, system, lld   show
Equivalent native commands: clusteradm target, lun, acl, account and session.
`
