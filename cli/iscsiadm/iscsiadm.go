// Package iscsiadm implements open-iscsi's iscsiadm and iscsi-iname for hosts without an iSCSI
// initiator in the kernel: discovery, records, login and logout, over our own initiator. The disks
// of a session are files, or NBD sockets where there is no FUSE; "iscsiadm -m session -P 3" names
// them.
//
//	iscsiadm.go     the entry points, errors and exit codes
//	options.go      parsing and validation of the command line
//	settings.go     open-iscsi's settings with their types and defaults
//	config.go       iscsid.conf and initiatorname.iscsi
//	records.go      reading, updating and writing a record
//	nodedb.go       the node records, laid out as in open-iscsi
//	params.go       how a record's settings apply to a session
//	discovery.go    SendTargets and iSNS discovery, and its effect on node records
//	discoverydb.go  the discovery records
//	iface.go        -m iface
//	node.go         -m node
//	login.go        logging in
//	session.go      -m session, and logging out
//	holder.go       the process that serves the disks of a target
//
// Output and exit codes are those of open-iscsi 2.1.8. An option or a setting that would change the
// result is either applied or rejected by name. docs/manual/iscsiadm.md lists the differences. The
// package imports the storage packages and needs no daemon.
package iscsiadm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// EnvDir is the environment variable that sets the record directory. The default is
// /var/lib/blockhouse-iscsi for root, and ~/.local/state/blockhouse-iscsi for other users.
const EnvDir = "BLOCKHOUSE_ISCSI_DIR"

// version is the version of open-iscsi whose output this command imitates.
const version = "2.1.8"

// Exit codes of iscsiadm(8).
const (
	errSome     = 1
	errNoMemory = 3
	errTrans    = 4
	errRecords  = 6
	errInvalid  = 7
	errTimeout  = 8
	errLogout   = 10
	errExists   = 15
	errFatal    = 19
	errNone     = 21
	errSysfs    = 22
	errAuth     = 24
	errISNS     = 25
	errNotSupp  = 27
	portISCSI   = 3260
	portISNS    = 3205
	helpVerbose = "Try `iscsiadm --help' for more information."
)

var reasons = map[int]string{errTrans: "encountered connection failure", errTimeout: "connection timed out",
	errFatal: "encountered non-retryable iSCSI login failure", errAuth: "iSCSI login failed due to authorization failure",
	errISNS: "iSNS query failed", errInvalid: "invalid parameter", errExists: "session exists", errSome: "unknown error"}

// failure is an error that ends the command with a message and an exit code. An empty text means
// that there is nothing more to print.
type failure struct {
	code int
	text string
}

func (f *failure) Error() string { return f.text }

func fail(code int, format string, a ...any) error { return &failure{code, fmt.Sprintf(format, a...)} }

// refuse returns a failure that states its cause and the next step.
func refuse(code int, next, format string, a ...any) error {
	return fail(code, "iscsiadm: %s\nnext: %s", fmt.Sprintf(format, a...), next)
}

// warn reports input that is not applied, while the command continues.
func (t *tool) warn(format string, a ...any) {
	fmt.Fprintln(t.Err, printable.Text("iscsiadm: warning: "+fmt.Sprintf(format, a...)))
}

// IO holds the command's output streams and its record directory.
type IO struct {
	Out, Err io.Writer
	Dir      string // record directory; if empty, see EnvDir
}

// tool holds the state of one invocation.
type tool struct {
	IO
	ctx context.Context
	options
	conf map[string]string // conf caches the result of config.
}

// Main runs iscsiadm and returns its exit code.
func Main(ctx context.Context, args []string, o IO) int {
	if len(args) == 2 && args[0] == holdFlag {
		return runHolder(ctx, args[1], o)
	}
	t := &tool{IO: o, ctx: ctx}
	var err error
	if t.options, err = parse(args); err == nil {
		if t.Dir == "" {
			t.Dir, err = recordDir()
		}
		if err == nil {
			err = t.run()
		}
	}
	var f *failure
	switch {
	case err == nil:
		return 0
	case !errors.As(err, &f):
		f = &failure{errSome, "iscsiadm: " + err.Error()}
	}
	if f.text != "" {
		fmt.Fprintln(t.Err, printable.Text(f.text))
	}
	return f.code
}

func recordDir() (string, error) {
	if d := os.Getenv(EnvDir); d != "" {
		return filepath.Abs(d)
	}
	if os.Geteuid() == 0 {
		return "/var/lib/blockhouse-iscsi", nil
	}
	h, err := os.UserHomeDir()
	if err != nil {
		return "", fmt.Errorf("determine the record directory: %w; set %s", err, EnvDir)
	}
	return filepath.Join(h, ".local/state/blockhouse-iscsi"), nil
}

func (t *tool) run() error {
	switch {
	case t.has("h"):
		fmt.Fprint(t.Out, help)
		return nil
	case t.has("V"):
		fmt.Fprintf(t.Out, "iscsiadm version %s\n", version)
		return nil
	case t.has("k"):
		return fail(errNotSupp, "iscsiadm: -k is not supported, because this iscsiadm does not use iscsid: "+
			"log out of the sessions instead")
	case t.mode == "":
		return fail(errInvalid, "%s", helpVerbose)
	}
	if err := t.checkOptions(); err != nil {
		return err
	}
	switch t.mode {
	case "node":
		return t.node()
	case "session":
		return t.session()
	case "iface":
		return t.iface()
	case "host":
		return fail(errNone, "iscsiadm: No iSCSI hosts.")
	case "fw":
		return fail(errNone, "iscsiadm: Could not get list of targets from firmware. (err 21)")
	}
	return t.discovery()
}

// printf prints to standard output. It sanitizes string arguments, because they may hold names from
// other systems, so that each is printable and stays on one line.
func (t *tool) printf(format string, a ...any) {
	for i, v := range a {
		if s, ok := v.(string); ok {
			a[i] = printable.Line(s)
		}
	}
	fmt.Fprintf(t.Out, format, a...)
}

func newName(prefix string) string {
	var b [6]byte
	_, _ = rand.Read(b[:]) // never fails
	return fmt.Sprintf("%s:%x", prefix, b)
}

// Iname implements iscsi-iname, which prints a new initiator name.
func Iname(args []string, o IO) int {
	const usage = "Usage: iscsi-iname [OPTIONS]\nWhere OPTIONS are from:\n" +
		"    -p/--prefix <prefix>          -- set IQN prefix [iqn.2016-04.com.open-iscsi]\n" +
		"    -g/--generate-iname-prefix    -- generate the InitiatorName= prefix\nwhere <prefix> has max length of 210\n"
	prefix, before := "iqn.2016-04.com.open-iscsi", ""
	for i := 0; i < len(args); i++ {
		a, v, has := strings.Cut(args[i], "=")
		switch a {
		case "-p", "--prefix":
			if i++; !has && i < len(args) {
				v, has = args[i], true
			}
			if !has || len(v) > 210 {
				fmt.Fprintf(o.Err, "iscsi-iname: option requires an argument of at most 210 characters -- 'p'\n%s", usage)
				return 1
			}
			prefix = v
		case "-g", "--generate-iname-prefix":
			before = "InitiatorName="
		case "-h", "--help":
			fmt.Fprint(o.Out, usage)
			return 0
		default:
			fmt.Fprintf(o.Err, "iscsi-iname: invalid option -- '%s'\n%s", printable.Line(strings.TrimLeft(a, "-")), usage)
			return 1
		}
	}
	fmt.Fprintln(o.Out, before+printable.Line(newName(prefix)))
	return 0
}

const help = `iscsiadm (clusteradm), compatible with version ` + version + `: use iSCSI disks without a kernel initiator

iscsiadm -m discovery -t st|isns -p HOST[:PORT] [-l] [-o new|update|delete|nonpersistent]...   discover targets and log in to them
iscsiadm -m discoverydb -t st|isns -p HOST[:PORT] [-D] [-o new|delete|update|show] [-n NAME -v VALUE]...
iscsiadm -m discoverydb [-P 0|1]                            list discovery addresses and their targets
iscsiadm -m node [-T TARGET] [-p HOST[:PORT]] [-l | -u | -R | -s] [-o new|delete|update|show] [-n NAME -v VALUE]... [-S]
iscsiadm -m node -L all|manual|automatic|onboot | -U all|manual|automatic
iscsiadm -m session [-r SID] [-u | -R | -s] [-P 0|1|2|3]    -P 3 shows the paths of the disks
iscsiadm -m iface [-I default] [-P 0|1]
`
