package iscsiadm

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// operation is a set of values of -o.
type operation uint8

const (
	opNew operation = 1 << iota
	opDelete
	opUpdate
	opShow
	opNonpersistent
)

var operations = map[string]operation{"new": opNew, "delete": opDelete, "update": opUpdate, "show": opShow,
	"nonpersistent": opNonpersistent}

// assignment is a pair of -n NAME and -v VALUE.
type assignment struct{ name, value string }

// options is the parsed command line.
type options struct {
	mode, kind, portal, target string
	op                         operation
	sid, level                 int             // sid and level are -1 if -r or -P is absent.
	startup                    string          // startup is the value of -L or -U.
	ifaces                     []string        // ifaces has the value of each -I.
	assignments                []assignment    // assignments are in the order of the command line.
	operands                   []string        // operands are the words that belong to no option.
	given                      map[byte]string // given has the last value of each option, by its letter.
}

// singleOptions are the options that cannot have two different values.
const singleOptions = "mtpTrPLU"

var parser = getopt.Parser{Program: "iscsiadm", Options: []getopt.Option{
	getopt.Value("mode", 'm'), getopt.Value("type", 't'), getopt.Value("portal", 'p'),
	getopt.Value("targetname", 'T'), getopt.Value("interface", 'I'), getopt.Value("op", 'o'),
	getopt.Value("name", 'n'), getopt.Value("value", 'v'), getopt.Value("sid", 'r'), getopt.Value("print", 'P'),
	getopt.Value("debug", 'd'), getopt.Flag("login", 'l'), getopt.Flag("logout", 'u'),
	getopt.Value("loginall", 'L'), getopt.Value("logoutall", 'U'), getopt.Flag("rescan", 'R'),
	getopt.Flag("stats", 's'), getopt.Flag("discover", 'D'), getopt.Flag("show", 'S'), getopt.Flag("help", 'h'),
	getopt.Flag("version", 'V'), getopt.Flag("no_wait", 'W'), getopt.Value("host", 'H'),
	getopt.Value("killiscsid", 'k'), getopt.Value("submode", 'C'), getopt.Value("ip", 'a'),
	getopt.Value("packetsize", 'b'), getopt.Value("count", 'c'), getopt.Value("interval", 'i'),
	getopt.Value("index", 'x'), getopt.Value("portal_type", 'A'),
}}

// modeOptions has the options that open-iscsi allows in each mode, in addition to -m and -d.
var modeOptions = map[string]string{"discovery": "tpIonvlDSP", "discoverydb": "tpIonvlDSP", "node": "TpIonvluLURsSPW",
	"session": "ronvuRsSPi", "iface": "IonvPHCabci", "host": "HCPotnvxA", "fw": "lnvW"}

// has reports whether the command line has one of the options with these letters.
func (o *options) has(letters string) bool {
	return slices.ContainsFunc([]byte(letters), func(c byte) bool { _, ok := o.given[c]; return ok })
}

// parse reads a command line by the rules of getopt_long.
func parse(args []string) (options, error) {
	o := options{sid: -1, level: -1, given: map[byte]string{}}
	var names, values []string
	for len(args) > 0 && !o.has("hV") {
		if args[0] == "--" {
			o.operands = append(o.operands, args[1:]...)
			break
		}
		items, rest, err := parser.Next(args)
		if err != nil {
			return o, syntaxError(err)
		}
		args = rest
		last, value := items[len(items)-1].Short, items[len(items)-1].Arg
		if last == 0 {
			if !o.has("m") { // open-iscsi loses some of the options in this case.
				return o, errOperand(value)
			}
			o.operands = append(o.operands, value)
			continue
		}
		for _, it := range items {
			if err := o.take(it.Short, it.Arg); err != nil {
				return o, err
			}
		}
		switch last {
		case 'n':
			names = append(names, value)
		case 'v':
			values = append(values, value)
		}
		if d := len(names) - len(values); d > 1 || d < -1 {
			return o, refuse(errInvalid, "give each setting as -n NAME -v VALUE",
				"option -%c is repeated, but -n and -v must be given in pairs", last)
		}
	}
	if len(names) != len(values) && !o.has("hV") {
		return o, errIncompleteUpdate
	}
	for i := range min(len(names), len(values)) {
		o.assignments = append(o.assignments, assignment{names[i], values[i]})
	}
	return o, nil
}

var errIncompleteUpdate = refuse(errInvalid, "give each setting as -n NAME -v VALUE", "update requires name and value")

func errOperand(word string) error {
	return refuse(errInvalid, "select a target with -T, a portal with -p or a session with -r", "unexpected argument '%s'", word)
}

// syntaxError converts an error of the parser to iscsiadm's wording.
func syntaxError(err error) error {
	var e *getopt.Error
	if !errors.As(err, &e) {
		return err
	}
	switch e.Kind {
	case getopt.UnknownShort:
		return fail(errInvalid, "iscsiadm: unrecognized character '%c'", e.Option.Short)
	case getopt.UnknownLong:
		return fail(errInvalid, "%v\n%s", e, helpVerbose)
	case getopt.Ambiguous:
		slices.Sort(e.Matches)
		return refuse(errInvalid, "use one of --"+strings.Join(e.Matches, ", --"), "option '--%s' is ambiguous", e.Name)
	case getopt.UnexpectedArg:
		return fail(errInvalid, "iscsiadm: option '--%s' doesn't allow an argument\n%s", e.Name, helpVerbose)
	default:
		return fail(errInvalid, "iscsiadm: option requires an argument -- '%c'", e.Option.Short)
	}
}

// take records one option.
func (o *options) take(c byte, v string) error {
	if old, repeated := o.given[c]; repeated && old != v && strings.IndexByte(singleOptions, c) >= 0 {
		return refuse(errInvalid, "run one command for each value", "option -%c is given twice, as '%s' and '%s'", c, old, v)
	}
	o.given[c] = v
	var err error
	switch c {
	case 'm':
		o.mode = v
	case 't':
		o.kind = v
	case 'p':
		o.portal = v
	case 'T':
		o.target = iscsi.NormalizeName(v)
	case 'I':
		o.ifaces = append(o.ifaces, v)
	case 'o':
		if operations[v] == 0 {
			return refuse(errInvalid, "use new, delete, update, show or nonpersistent", "can not recognize operation: '%s'", v)
		}
		o.op |= operations[v]
	case 'L', 'U':
		o.startup = v
	case 'r':
		if o.sid, err = strconv.Atoi(strings.TrimPrefix(filepath.Base(v), "session")); o.sid < 0 {
			err = strconv.ErrRange
		}
	case 'P':
		o.level, err = strconv.Atoi(v)
	}
	if err != nil {
		return refuse(errInvalid, "give a number", "invalid value '%s' for -%c", v, c)
	}
	return nil
}

// checkOptions refuses a command line that could select more records or sessions than the caller
// meant. It refuses, or warns about, each part that would have no effect.
func (t *tool) checkOptions() error {
	allowed, known := modeOptions[t.mode]
	if !known {
		return fail(errInvalid, "iscsiadm: mode %s is not yet supported", t.mode)
	}
	for _, c := range slices.Sorted(maps.Keys(t.given)) {
		if strings.IndexByte("md"+allowed, c) < 0 {
			return fail(errInvalid, "iscsiadm: %s mode: option '-%c' is not allowed/supported", t.mode, c)
		}
	}
	if t.mode == "host" || t.mode == "fw" {
		return nil // Every command of these modes fails, because there are no such objects.
	}
	if t.has("HCabci") {
		return refuse(errNotSupp, "use ping(8) to test a route",
			"options -H, -C, -a, -b, -c and -i need an offload adapter, which is not supported")
	}
	changes := t.has("uU") || t.op&(opDelete|opUpdate) != 0 || t.mode == "node" && t.has("lL")
	switch {
	case len(t.operands) > 0 && changes:
		return errOperand(t.operands[0])
	case len(t.operands) > 0:
		t.warn("ignoring unexpected argument '%s'", t.operands[0])
	}
	// Longhorn passes an empty -p with -T to select all portals of the target.
	if changes && t.target == "" && (t.has("T") || t.has("p") && t.portal == "") {
		return refuse(errInvalid, "give a value, or omit the option to select everything", "the value of -T or -p is empty")
	}
	if t.mode == "node" || t.mode == "session" {
		if err := t.chooseAction(); err != nil {
			return err
		}
	}
	if t.op != opUpdate {
		t.dropAssignments("without -o update", "run a separate command with -o update")
	}
	return t.checkIfaces()
}

// dropAssignments warns about the pairs of -n and -v, if there are any, and discards them.
func (t *tool) dropAssignments(when, next string) {
	for _, a := range t.assignments {
		t.warn("-n %s has no effect %s", a.name, when)
		fmt.Fprintln(t.Err, "next:", next)
	}
	t.assignments = nil
}

// chooseAction keeps the one action that open-iscsi would run, and warns about the others. It
// refuses the combinations that open-iscsi refuses, except -u with -o, for which release 0.2.0
// logged out.
func (t *tool) chooseAction() error {
	var actions []string // actions are in open-iscsi's order of precedence.
	for _, c := range "LURsul" {
		if c == 'R' && t.op == opNew && t.mode == "node" {
			actions = append(actions, "-o new")
		}
		if t.has(string(c)) {
			actions = append(actions, "-"+string(c))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(operations)) {
		if t.op&operations[name] != 0 && !slices.Contains(actions, "-o "+name) {
			actions = append(actions, "-o "+name)
		}
	}
	if len(actions) > 1 {
		first := actions[0]
		severalOps := strings.HasPrefix(first, "-o") && strings.HasPrefix(actions[1], "-o")
		if first == "-l" || first == "-u" && t.has("l") || severalOps || t.has("L") && t.has("U") {
			return refuse(errInvalid, "run one command for each action", "%s cannot be combined", strings.Join(actions, " and "))
		}
		for _, other := range actions[1:] {
			t.warn("%s has no effect together with %s", other, first)
			fmt.Fprintln(t.Err, "next: run one command for each action")
			if delete(t.given, other[1]); other[1] == 'o' {
				t.op = 0
			}
		}
	}
	switch {
	case t.op == opNonpersistent:
		return refuse(errInvalid, "use it with -m discovery", "-o nonpersistent is not supported in %s mode", t.mode)
	case t.has("L") && !slices.Contains([]string{"all", "manual", "automatic", "onboot"}, t.startup):
		return refuse(errInvalid, "use all, manual, automatic or onboot", "Invalid loginall option %s.", t.startup)
	case t.has("U") && !slices.Contains([]string{"all", "manual", "automatic"}, t.startup):
		return refuse(errInvalid, "use all, manual or automatic", "Invalid logoutall option %s.", t.startup)
	}
	return nil
}
