package verbs

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/lockrun"
	"github.com/blockhouse-san/blockhouse/dlm"
)

// lockSpace is the default lockspace for the locks that users take.
const lockSpace = "jobs"

// lockModes lists the modes that --mode accepts, strongest first.
var lockModes = []dlm.Mode{dlm.EX, dlm.PW, dlm.PR, dlm.CW, dlm.CR, dlm.NL}

func (a *app) lockRunCmd() *cobra.Command {
	var mode, space string
	var wait time.Duration
	var quiet bool
	c := &cobra.Command{
		Use:   "run NAME [flags] -- COMMAND [ARGUMENT...]",
		Short: "run a command that only one host may run at a time",
		Long: `Take a lock of the whole cluster, run COMMAND, and give the lock back when COMMAND and
all that it has started have ended. Who has to wait is told who has the lock.

COMMAND has this terminal, standard input and output, gets the signals that this
command gets, and its exit status is passed on. These are not its own:

  123  the lock was lost, because this node lost contact with the cluster or clusterd was
       stopped, and COMMAND was killed. No other node gets the lock before that
  124  others have had the lock for longer than --wait
  125  the lock could not be asked for
  126  COMMAND cannot be run
  127  there is no COMMAND

$BLOCKHOUSE_LOCK_TOKEN is a number that is higher each time the lock is given. What must
not go wrong even on a machine that stood still for a while compares it where it writes.

--mode EX is alone. PR shares the lock with others in PR, and excludes EX; PW, CW, CR
and NL are as in the DLM of the Linux kernel.`,
		Example: `  clusteradm lock run nightly --wait 0 -- /usr/local/bin/report --all
  clusteradm lock run schema --wait 10m -- ./migrate.sh`,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		l := lockrun.Lock{Socket: a.lockSocket(), Space: space, Wait: lockrun.Forever, Answer: a.timeout}
		if c.Flags().Changed("wait") {
			l.Wait = wait
		}
		var err error
		if l.Name, err = lockRunName(c, args); err == nil {
			l.Mode, err = lockMode(mode)
		}
		if err == nil && wait < 0 {
			err = usagef("", "lock run: --wait %s: 0 (do not wait) or more", wait)
		}
		if err == nil && a.addr != "" {
			err = usagef("", "lock run: --addr: the lock is for a command on this host, which must be a node")
		}
		if err != nil {
			return a.lockFailed(err)
		}
		return a.lockRun(l, args[1:], quiet)
	}
	c.PersistentPreRunE = func(c *cobra.Command, _ []string) error { return a.lockFailed(a.checkFlags(c)) }
	c.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return a.lockFailed(c.Root().FlagErrorFunc()(c, err)) })
	f := c.Flags()
	f.StringVar(&mode, "mode", "EX", "how to hold the lock: "+modeNames())
	f.DurationVar(&wait, "wait", 0, "how long to wait while others have it; 0: not at all (default: as long as it takes)")
	f.BoolVarP(&quiet, "quiet", "q", false, "do not say who has the lock")
	f.StringVar(&space, "space", lockSpace, "lockspace of the lock")
	_ = c.RegisterFlagCompletionFunc("mode", cobra.FixedCompletions(strings.Split(modeNames(), ", "), cobra.ShellCompDirectiveNoFileComp))
	return c
}

// lockFailed reports an error that prevented the command from running. It returns an exit status
// that ordinary commands do not use.
func (a *app) lockFailed(err error) error {
	if err == nil {
		return nil
	}
	a.report(err)
	return exitStatus(lockrun.ExitFailed)
}

// lockSocket returns the path of the lock manager's socket, which is next to clusterd's socket.
func (a *app) lockSocket() string { return filepath.Join(filepath.Dir(a.socket), dlm.SocketName) }

func modeNames() string {
	var out []string
	for _, m := range lockModes {
		out = append(out, m.String())
	}
	return strings.Join(out, ", ")
}

func lockMode(s string) (dlm.Mode, error) {
	for _, m := range lockModes {
		if strings.EqualFold(m.String(), s) {
			return m, nil
		}
	}
	return dlm.None, usagef("", "lock run: --mode %q: use %s", s, modeNames())
}

// lockRunName checks that the arguments are NAME -- COMMAND, and returns the lock's name.
func lockRunName(c *cobra.Command, args []string) (string, error) {
	const next = "clusteradm lock run --help"
	dash := c.ArgsLenAtDash()
	switch {
	case len(args) == 0 || dash == 0:
		return "", usagef(next, "lock run: missing NAME")
	case dash < 0 && len(args) > 1:
		return "", usagef("clusteradm lock run "+args[0]+" -- "+strings.Join(args[1:], " "), "lock run: write -- between the lock and the command")
	case len(args) == 1:
		return "", usagef(next, "lock run: missing -- COMMAND")
	case dash > 1:
		return "", usagef(next, "lock run: too many arguments before --: %q", args[1])
	case args[1] == "":
		return "", usagef(next, "lock run: COMMAND is empty")
	}
	if err := lockrun.CheckName(args[0]); err != nil {
		return "", usagef("", "lock run: %v", err)
	}
	return args[0], nil
}

func (a *app) lockRun(l lockrun.Lock, command []string, quiet bool) error {
	var waits []dlm.Holder
	end := lockrun.Run(l, command, func(e lockrun.Event) {
		switch {
		case len(e.Waits) > 0:
			waits = e.Waits
			if !quiet && l.Wait != 0 {
				fmt.Fprintf(a.Err, "waiting for lock %s: %s\n", l.Name, a.hasIt(waits))
			}
		case e.Stuck && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: the cluster gives no locks at the moment, and clusteradm status says why\n", l.Name)
		case e.NoQuorum && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: %v\nnext: clusteradm status\n", l.Name, dlm.ErrNoLease)
		case e.NoSpace && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: %s\nnext: clusteradm lock spaces\n",
				l.Name, lockrun.NotOpen(l.Space))
		case e.Warning != "":
			fmt.Fprintf(a.Err, "warning: lock %s: %s\n", l.Name, e.Warning)
		case len(e.Left) > 0:
			fmt.Fprintf(a.Err, "note: the command has ended, and what it started has not: lock %s stays until then (pid %s)\n", l.Name, pids(e.Left))
		}
	})
	if e := end.Error; e != nil && !(quiet && end.Status == lockrun.ExitTimeout) {
		if end.Status == lockrun.ExitTimeout && len(waits) > 0 {
			e = api.Errorf(e.Code, e.Next, "%s: %s", e.Message, a.hasIt(waits))
		}
		a.report(e)
	}
	return exitStatus(end.Status)
}

// hasIt describes the client that holds a lock or requested it earlier.
func (a *app) hasIt(all []dlm.Holder) string {
	h := all[0]
	s := fmt.Sprintf("%s has had it for %s", h.Node, a.ago(h.Since))
	if h.Held == dlm.None {
		s = fmt.Sprintf("%s has asked for it %s ago", h.Node, a.ago(h.Since))
	}
	if h.PID != 0 {
		s += fmt.Sprintf(", pid %d", h.PID)
	}
	if h.Note != "" {
		s += ": " + h.Note
	}
	if n := len(all) - 1; n > 0 {
		s += fmt.Sprintf(" (and %d more)", n)
	}
	return clean(s)
}

func pids(all []int) string {
	var out []string
	for _, pid := range all {
		out = append(out, fmt.Sprint(pid))
	}
	return strings.Join(out, ", ")
}

// lockClient connects to this node's lock manager for queries.
func (a *app) lockClient(ctx context.Context) (*dlm.Client, error) {
	c, err := dlm.TryOpen(ctx, a.lockSocket())
	if err != nil {
		return nil, lockrun.Explain(err)
	}
	return c, nil
}
