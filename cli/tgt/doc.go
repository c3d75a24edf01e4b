// Package tgt implements compatibility commands for the tools of other iSCSI targets: tgtadm,
// tgt-admin and tgt-setup-lun from tgt, and ietadm from iscsitarget. They accept the command lines
// found in tutorials and call clusterd through package api. The objects that they create therefore
// belong to the cluster, so a tid is valid on every node and nothing is lost on a restart.
//
// Output, messages and exit codes match the original tools. Where the original prints only "invalid
// request", these commands add "why:" lines on standard error. Intentional differences are listed
// with their reasons in test/e2e/tgt/testdata/differences.
package tgt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// IO holds a tool's standard streams and the daemon socket that it connects to.
type IO struct {
	In       io.Reader // for tgt-setup-lun's prompt; nil declines it
	Out, Err io.Writer
	Socket   string // clusterd's socket; empty means $BLOCKHOUSE_SOCKET or the default
	zero     bool   // LUN 0 may be a disk, as in ietadm; tgtadm reserves it for the controller
	share    bool   // several LUNs may share a backing store (allow-in-use)
	keep     bool   // keep the volumes of a deleted target
	reset    bool   // unset the parameter, so that it follows its default
	alias    string // alias of the target being created
	creating bool   // the command is one of several that create a target, so the ACL is still incomplete

	// rules has further bind and unbind commands for the same target, which take effect together with this one.
	rules [][]string
}

// Exit codes of tgtadm.
const (
	exitInvalid  = 22  // EINVAL
	exitNoDaemon = 107 // ENOTCONN
)

const noDaemon = "failed to send request hdr to tgt daemon, Transport endpoint is not connected"

// session is one run of a tool.
type session struct {
	IO
	ctx  context.Context
	name string
	cl   *api.Client
	st   *api.Status

	disks map[string]string // cache of diskOf, by backing store URL
}

func newSession(ctx context.Context, name string, o IO) *session {
	if o.Socket == "" {
		o.Socket = os.Getenv(verbs.EnvSocket)
	}
	if o.Socket == "" {
		o.Socket = verbs.DefaultSocket
	}
	return &session{IO: o, ctx: ctx, name: name, cl: api.Dial(o.Socket)}
}

// timeout is the time limit of one command. Creating a backing store is the slowest operation.
const timeout = 60 * time.Second

// failure is an error in the original tool's wording, with the underlying reason to print below it.
type failure struct {
	text string // "can't find the target"
	code int
	why  error // nil if text needs no explanation
}

func (f *failure) Error() string { return f.text }

func (f *failure) Unwrap() error { return f.why }

func fail(text string) error { return &failure{text: text, code: exitInvalid} }

func invalid(format string, a ...any) error {
	return &failure{"invalid request", exitInvalid, fmt.Errorf(format, a...)}
}

// reason returns the underlying reason of a failure, or err itself if there is none.
func reason(err error) error {
	var f *failure
	if errors.As(err, &f) && f.why != nil {
		return f.why
	}
	return err
}

// texts maps API error codes to the original tool's messages.
type texts map[api.Code]string

// refusal converts an API error to a failure in the original tool's wording.
func refusal(err error, t texts) error {
	if err == nil {
		return nil
	}
	e := api.AsError(err)
	if s, ok := t[e.Code]; ok {
		return fail(s)
	}
	return &failure{"invalid request", exitInvalid, err}
}

// report prints err and returns the exit code.
func (s *session) report(err error) int {
	if err == nil {
		return 0
	}
	var u *usageError
	if errors.As(err, &u) {
		fmt.Fprintf(s.Err, "%s\nTry `%s --help' for more information.\n", u.text, s.name)
		return exitInvalid
	}
	var f *failure
	if !errors.As(err, &f) {
		f = &failure{"invalid request", exitInvalid, err}
	}
	fmt.Fprintf(s.Err, "%s: %s\n", s.name, printable.Text(f.text))
	if f.why != nil {
		fmt.Fprintf(s.Err, "  why: %s\n", printable.Line(f.why.Error()))
		if e := api.AsError(f.why); e.Next != "" {
			fmt.Fprintf(s.Err, "  next: %s\n", printable.Line(e.Next))
		}
	}
	return f.code
}

// status returns the cluster status. It is fetched on the first call and then cached.
func (s *session) status() (*api.Status, error) {
	if s.st != nil {
		return s.st, nil
	}
	st, err := api.HostStatus(s.ctx, s.cl)
	if err != nil {
		if c := api.AsError(err).Code; c == api.CodeUnreachable || c == api.CodeDenied {
			return nil, &failure{noDaemon, exitNoDaemon, err}
		}
		return nil, refusal(err, nil)
	}
	if st.Health == api.HealthUninit {
		return nil, &failure{noDaemon, exitNoDaemon,
			api.Errorf(api.CodeNoQuorum, "clusteradm init NAME", "this node has not joined a cluster")}
	}
	s.st = &st
	return s.st, nil
}

func (s *session) target(tid int) (*api.Target, error) {
	st, err := s.status()
	if err != nil {
		return nil, err
	}
	for i := range st.Targets {
		if st.Targets[i].TID == tid {
			return &st.Targets[i], nil
		}
	}
	return nil, fail("can't find the target")
}

func findLUN(t *api.Target, n int) *api.LUN {
	for i := range t.LUNs {
		if t.LUNs[i].LUN == n {
			return &t.LUNs[i]
		}
	}
	return nil
}

func (s *session) volume(name string) *api.Volume {
	for i := range s.st.Volumes {
		if s.st.Volumes[i].Name == name {
			return &s.st.Volumes[i]
		}
	}
	return nil
}

// printf prints to standard output. It sanitizes string arguments, because they may hold
// user-supplied names, so that each is printable and stays on one line.
func (s *session) printf(format string, a ...any) {
	for i, v := range a {
		if text, ok := v.(string); ok {
			a[i] = printable.Line(text)
		}
	}
	fmt.Fprintf(s.Out, format, a...)
}

// print prints trusted text without sanitizing it.
func (s *session) print(text string) { fmt.Fprint(s.Out, text) }

func (s *session) warn(format string, a ...any) {
	fmt.Fprintf(s.Err, "%s: warning: %s\n", s.name, printable.Line(fmt.Sprintf(format, a...)))
}

// CompatCommand is a compatibility command: a name under which clusteradm acts as one of the tools.
type CompatCommand struct {
	Name, Short string
	Main        func(ctx context.Context, args []string, o IO) int
}

// CompatCommands returns the compatibility commands of this package.
func CompatCommands() []CompatCommand {
	return []CompatCommand{
		{"tgtadm", "Manage targets, LUNs and accounts by target ID (from tgt)", Tgtadm},
		{"tgt-admin", "Apply targets.conf, or print the configuration in its format (from tgt)", Admin},
		{"tgt-setup-lun", "Create a target with one LUN in a single command (from tgt)", SetupLUN},
		{"ietadm", "Manage targets, LUNs and accounts, and import ietd.conf (from iscsitarget)", Ietadm},
	}
}
