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
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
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
		Short: "Run a command while holding a cluster-wide lock",
		Long: `Acquire a cluster-wide lock and run COMMAND. The lock is released when COMMAND
and all processes that it started have exited. If the lock is held, "lock run"
prints the current holder and waits.

COMMAND inherits the terminal, standard input and standard output, and receives
the signals that are sent to clusteradm. The exit status is that of COMMAND,
except in these cases:

  123  The lock was lost and COMMAND was killed, because this node lost contact
       with the cluster or clusterd was stopped. No other node gets the lock
       before COMMAND is killed.
  124  The lock was not granted within --wait.
  125  The lock could not be requested.
  126  COMMAND is not executable.
  127  COMMAND was not found.

$BLOCKHOUSE_LOCK_TOKEN is a fencing token, which increases each time the lock is
granted. To stay safe even if a machine is paused and later resumes, send the
token with each write, and have the receiver reject older tokens.

The default mode EX is exclusive. A PR lock can be shared with other PR holders,
and excludes EX. The modes PW, CW, CR and NL work as in the Linux kernel's DLM.`,
		Example: `  clusteradm lock run nightly --wait 0 -- /usr/local/bin/report --all
  clusteradm lock run schema --wait 10m -- ./migrate.sh`,
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		l := lockrun.Lock{Socket: a.lockSocket(), Space: space, Wait: lockrun.Forever, ResponseTimeout: a.timeout}
		if c.Flags().Changed("wait") {
			l.Wait = wait
		}
		var err error
		if l.Name, err = lockRunName(c, args); err == nil {
			l.Mode, err = lockMode(mode)
		}
		if err == nil && wait < 0 {
			err = usagef("", "lock run: invalid --wait %s: must not be negative; use 0 to fail without waiting", wait)
		}
		if err == nil && a.addr != "" {
			err = usagef("", "lock run: --addr is not supported; run the command on a cluster node")
		}
		if err != nil {
			return a.lockFailed(err)
		}
		return a.lockRun(l, args[1:], quiet)
	}
	c.PersistentPreRunE = func(c *cobra.Command, _ []string) error { return a.lockFailed(a.checkFlags(c)) }
	c.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return a.lockFailed(c.Root().FlagErrorFunc()(c, err)) })
	f := c.Flags()
	f.StringVar(&mode, "mode", "EX", "lock mode: "+modeNames())
	f.DurationVar(&wait, "wait", 0, "maximum time to wait for the lock; 0 does not wait (default: no limit)")
	f.BoolVarP(&quiet, "quiet", "q", false, "do not print messages about waiting for the lock")
	f.StringVar(&space, "space", lockSpace, "lockspace of the lock")
	_ = c.RegisterFlagCompletionFunc("mode",
		cobra.FixedCompletions(strings.Split(modeNames(), ", "), cobra.ShellCompDirectiveNoFileComp))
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
	return dlm.None, usagef("", "lock run: invalid --mode %q: must be one of %s", s, modeNames())
}

// lockRunName checks that the arguments are NAME -- COMMAND, and returns the lock's name.
func lockRunName(c *cobra.Command, args []string) (string, error) {
	const next = "clusteradm lock run --help"
	dash := c.ArgsLenAtDash()
	switch {
	case len(args) == 0 || dash == 0:
		return "", usagef(next, "lock run: missing NAME")
	case dash < 0 && len(args) > 1:
		return "", usagef(advice.Run("lock run %s -- %s", args[0], args[1:]),
			"lock run: missing -- between the lock name and the command")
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
				fmt.Fprintf(a.Err, "waiting for lock %s: %s\n", l.Name, a.describeHolder(waits))
			}
		case e.Stuck && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: the cluster is not granting locks at the moment; "+
				"see clusteradm status for the reason\n", l.Name)
		case e.NoQuorum && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: %v\nnext: clusteradm status\n", l.Name, dlm.ErrNoLease)
		case e.NoSpace && !quiet:
			fmt.Fprintf(a.Err, "waiting for lock %s: %s\nnext: clusteradm lock spaces\n",
				l.Name, lockrun.NotOpen(l.Space))
		case e.Warning != "":
			fmt.Fprintf(a.Err, "warning: lock %s: %s\n", l.Name, e.Warning)
		case len(e.Left) > 0:
			fmt.Fprintf(a.Err, "note: the command has exited, "+
				"but lock %s is held until the processes that it started exit (pid %s)\n", l.Name, pids(e.Left))
		}
	})
	if e := end.Error; e != nil && !(quiet && end.Status == lockrun.ExitTimeout) {
		if end.Status == lockrun.ExitTimeout && len(waits) > 0 {
			e = api.Errorf(e.Code, e.Next, "%s: %s", e.Message, a.describeHolder(waits))
		}
		a.report(e)
	}
	return exitStatus(end.Status)
}

// describeHolder describes the client that holds a lock or requested it earlier.
func (a *app) describeHolder(all []dlm.Holder) string {
	h := all[0]
	s := fmt.Sprintf("%s has held it for %s", h.Node, a.ago(h.Since))
	if h.Held == dlm.None {
		s = fmt.Sprintf("%s requested it %s ago", h.Node, a.ago(h.Since))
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
