package verbs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/demo"
)

// upTimeout is the default timeout of demo up. It allows three daemons to start, elect a leader and
// format their disks on a slow machine.
const upTimeout = 3 * time.Minute

func (a *app) demoCmd() *cobra.Command {
	var dir string
	open := func() (*demo.Demo, error) {
		d := &demo.Demo{Out: a.Out, Err: a.Err, Dir: dir}
		var err error
		if d.Dir == "" {
			d.Dir, err = demo.DefaultDir(a.Env)
		} else {
			d.Dir, err = filepath.Abs(d.Dir)
		}
		if err != nil {
			return nil, err
		}
		if d.Clusteradm, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("demo: locate the clusteradm binary: %w", err)
		}
		d.Clusterd, d.Mkfs = findBinary(d.Clusteradm, "clusterd"), findBinary(d.Clusteradm, "mkfs-gfs")
		return d, nil
	}
	long := func(c *cobra.Command, run func(ctx context.Context, d *demo.Demo, args []string) error) *cobra.Command {
		c.RunE = func(c *cobra.Command, args []string) error {
			d, err := open()
			if err != nil {
				return err
			}
			timeout := a.timeout
			if !c.Flags().Changed("timeout") {
				timeout = upTimeout
			}
			ctx, cancel := context.WithTimeout(c.Context(), timeout)
			defer cancel()
			return run(ctx, d, args)
		}
		return c
	}

	up := long(a.verb("up", "Start three nodes with a LUN and a filesystem on this machine", nil),
		func(ctx context.Context, d *demo.Demo, _ []string) error { return d.Up(ctx) })
	up.Long = `Start a cluster on this machine as an ordinary user. The demo has three nodes on
loopback addresses, and a LUN with a replica on each node and a GFS2 filesystem.
Each command is printed before it runs. If the setup fails, the demo is removed
again. The last line is a link that opens the web console.

If the demo already exists, the command restarts the nodes that were killed.`
	kill := long(a.verb("kill NODE", "Kill all processes of a node to simulate a power failure", nil),
		func(ctx context.Context, d *demo.Demo, args []string) error { return d.Kill(ctx, args[0]) })
	kill.ValidArgsFunction = cobra.FixedCompletions([]cobra.Completion{"n1", "n2", "n3"}, cobra.ShellCompDirectiveNoFileComp)
	down := long(a.verb("down", "Stop the demo and remove its files", nil),
		func(ctx context.Context, d *demo.Demo, _ []string) error { return d.Down(ctx) })

	status := a.statusCmd()
	status.Short = "Show the status of the demo cluster, as seen by a running node"
	plain := status.RunE
	status.RunE = func(c *cobra.Command, args []string) error {
		d, err := open()
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		socket, dead, err := d.RunningNode(ctx)
		cancel()
		if err != nil {
			return err
		}
		if len(dead) > 0 {
			fmt.Fprintf(a.Err, "not running: %s\n", strings.Join(dead, ", "))
		}
		a.socket = socket
		return plain(c, args)
	}

	c := a.group(&cobra.Command{Use: "demo", Short: "Run a demo cluster on this machine without root"}, up,
		a.demoWrite(open), status, kill, down)
	c.PersistentFlags().StringVar(&dir, "dir", "",
		"directory of the demo (default ${XDG_DATA_HOME:-~/.local/share}/blockhouse-demo)")
	return c
}

// demoWrite returns the command that generates a write load while the user injects failures into
// the demo.
func (a *app) demoWrite(open func() (*demo.Demo, error)) *cobra.Command {
	var span time.Duration
	c := a.verb("write", "Write to a demo disk during failures, then verify the data", nil)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if span < 0 {
			return usagef("clusteradm demo write --help", "invalid --for %s: must not be negative", span)
		}
		d, err := open()
		if err != nil {
			return err
		}
		ctx := c.Context()
		if span > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, span)
			defer cancel()
		}
		w, err := d.Write(ctx)
		if err != nil {
			return err
		}
		if a.format == "json" || a.format == "yaml" {
			err = a.writeDoc(a.Out, w)
		} else {
			_, err = fmt.Fprintf(a.Out, "%d writes acknowledged, %d lost; longest pause %s\n", w.Writes, w.Lost,
				w.Pause.Round(time.Millisecond))
		}
		if err == nil && w.Lost > 0 {
			// Ctrl-C is the ordinary end of this command, so it must not turn the loss into status 130.
			err = exitStatus(a.report(api.Errorf(api.CodeInternal, "clusteradm demo status",
				"demo write: verified %d blocks, and %d of them are missing their last acknowledged write", w.Checked, w.Lost)))
		}
		return err
	}
	c.Long = `Write numbered blocks to the demo's second disk through the portals of all
nodes, like a host with multipath, and report every I/O pause. Run "demo kill"
in another terminal to watch a failover.

Press Ctrl-C to stop. The command then reads every block back and compares it
with the last acknowledged write.`
	c.Flags().DurationVar(&span, "for", 0, "stop after this time (default: run until interrupted)")
	return c
}

// findBinary returns the path of a Blockhouse binary next to this one or in PATH, or "" if there is
// none.
func findBinary(self, name string) string {
	// Resolve a compatibility link to find the directory that has the other binaries.
	if real, err := filepath.EvalSymlinks(self); err == nil {
		self = real
	}
	if p := filepath.Join(filepath.Dir(self), name); executable(p) {
		return p
	}
	p, err := exec.LookPath(name)
	if err != nil {
		return ""
	}
	if p, err = filepath.Abs(p); err != nil {
		return ""
	}
	return p
}

func executable(p string) bool {
	st, err := os.Stat(p)
	return err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0
}
