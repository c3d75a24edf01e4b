package verbs

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/drill"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func init() { subcommand("volume", (*app).volumeDrillCmd) }

func drillResultView() view[drill.Result] {
	type x = drill.Result
	return view[x]{kind: "DrillResult", name: func(r x) string { return r.Volume }, cols: []col[x]{
		{head: "VOLUME", cell: func(r x) string { return r.Volume + map[bool]string{true: " (kept)", false: " (erased)"}[r.Kept] }},
		{head: "FLUSHED WRITES", cell: func(r x) string { return fmt.Sprint(r.Writes) }},
		{head: "LOST WRITES", cell: func(r x) string { return fmt.Sprint(r.Lost) }},
		{head: "ERRORS", cell: func(r x) string { return strconv.Itoa(r.Errors) }},
		{head: "PAUSES", cell: func(r x) string { return strconv.Itoa(r.Pauses) }},
		{head: "LONGEST PAUSE", cell: func(r x) string { return r.LongestPause.Round(time.Millisecond).String() }},
	}}
}

// volumeDrill is one invocation of volume drill.
type volumeDrill struct {
	*app
	options               drill.Options
	length                time.Duration
	replicas              int
	nodes                 []string
	verify, discard, keep bool
}

func (a *app) volumeDrillCmd() *cobra.Command {
	x := &volumeDrill{app: a}
	c := a.verb("drill [VOLUME]", "Write to a scratch volume while you cause failures, then verify the data", nil)
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := x.prepare(c, args); err != nil {
			return err
		}
		if !x.verify && !x.discard {
			return x.start(c.Context())
		}
		volume, err := x.selectVolume(args)
		if err != nil {
			return err
		}
		if x.discard {
			return x.discardDrill(c.Context(), volume)
		}
		d, err := drill.Open(x.options, volume)
		if err != nil {
			return err
		}
		defer d.Close()
		return x.finishDrill(c.Context(), d)
	}
	c.Long = `Create a scratch volume of 32 MiB, and write to it through iSCSI like a host with
multipath, at most 100 times a second. Pull cables and plugs meanwhile. The
command reports every pause, and every flushed write that was lost.

Press Ctrl-C to stop. The command then reads the volume back, and erases it
unless a write was lost. The exit status is 1 if a write was lost.

The record of the writes is in a file on this machine. If this machine lost
power too, run the command again with --verify. VOLUME selects the drill for
--verify and --discard. --timeout limits the verification, not the drill.`
	c.Example = `  clusteradm volume drill
  clusteradm volume drill --for 10m --node n1,n2
  clusteradm volume drill --verify`
	f := c.Flags()
	f.DurationVar(&x.length, "for", 0, "stop after this time (default: run until interrupted)")
	f.IntVar(&x.replicas, "replicas", 0, "number of replicas (default: the cluster's default, or one on each of up to 3 nodes)")
	f.StringSliceVar(&x.nodes, "node", nil, "nodes of the replicas, the primary first (comma-separated)")
	f.BoolVar(&x.keep, "keep-volume", false, "keep the volume after the verification, so that you can verify it again")
	f.BoolVar(&x.verify, "verify", false, "verify an earlier drill of this machine instead of starting one")
	f.BoolVar(&x.discard, "discard", false, "erase the volume of an earlier drill without verifying it")
	f.StringVar(&x.options.Dir, "dir", "", "directory of the record (default ${XDG_STATE_HOME:-~/.local/state}/blockhouse/drills)")
	return c
}

// prepare checks the command line and completes the options.
func (x *volumeDrill) prepare(c *cobra.Command, args []string) (err error) {
	earlier, given := x.verify || x.discard, c.Flags().Changed
	switch {
	case x.discard && (x.verify || x.keep):
		return flagUsage(c, "--discard cannot be used with --verify or --keep-volume")
	case earlier && (given("for") || given("replicas") || given("node")):
		return flagUsage(c, "--for, --replicas and --node apply only to a new drill")
	case !earlier && len(args) > 0:
		return flagUsage(c, "VOLUME requires --verify or --discard, because a new drill creates a volume of its own")
	case slices.Contains(args, "") || given("node") && len(x.nodes) == 0 || given("dir") && x.options.Dir == "":
		return flagUsage(c, "VOLUME, --node and --dir must not be empty")
	case x.length < 0:
		return flagUsage(c, "--for must not be negative")
	}
	if x.options.Dir == "" {
		if x.options.Dir, err = drill.DefaultDir(x.Env); err != nil {
			return err
		}
	}
	var printing sync.Mutex
	x.options.Print = func(format string, a ...any) {
		printing.Lock()
		defer printing.Unlock()
		fmt.Fprintln(x.Err, clean(fmt.Sprintf(format, a...)))
	}
	x.options.Client, err = x.client()
	return err
}

// selectVolume returns the volume of the earlier drill that the command line means.
func (x *volumeDrill) selectVolume(args []string) (string, error) {
	names, err := drill.Recorded(x.options.Dir)
	switch {
	case err != nil:
		return "", err
	case len(args) > 0 && (x.discard || slices.Contains(names, args[0])):
		return args[0], nil
	case len(args) > 0:
		return "", api.Errorf(api.CodeNotFound, "run the command on the machine of the drill, as the same user and with the same --dir",
			"volume drill: %s has no record of volume %q", x.options.Dir, args[0])
	case len(names) == 0:
		return "", api.Errorf(api.CodeNotFound, "clusteradm status, which names the volumes of all drills",
			"volume drill: %s has no record of a drill", x.options.Dir)
	case len(names) > 1:
		return "", usagef("name one of the volumes", "volume drill: this machine has several drills: %s", strings.Join(names, ", "))
	}
	return names[0], nil
}

func (x *volumeDrill) start(ctx context.Context) error {
	starting, cancel := context.WithTimeout(ctx, x.timeout)
	defer cancel()
	d, err := drill.Start(starting, x.options, x.replicas, x.nodes)
	if err != nil {
		return err
	}
	defer d.Close()
	v := d.Volume()
	x.options.Print("Writing to %s, which has replicas on %s. Its primary is %s.", v.Name, strings.Join(v.Replicas, ", "), v.Primary)
	if len(v.Replicas) > 1 {
		x.options.Print("A power cut tests only the disk of the primary. Run one drill for each node, with --node NODE, to test all disks.")
	}
	x.options.Print("Press Ctrl-C to stop and verify. If this machine loses power, run: %s",
		advice.Run("volume drill %s --verify --dir %s", v.Name, x.options.Dir))
	writing := ctx
	if x.length > 0 {
		writing, cancel = context.WithTimeout(ctx, x.length)
		defer cancel()
	}
	if err = d.Write(writing); err == nil {
		err = x.finishDrill(ctx, d)
	}
	if err != nil { // Ctrl-C is the ordinary end of a drill, so it must not turn a failure into status 130
		return exitStatus(x.report(err))
	}
	return nil
}

// finishDrill verifies a drill and prints the result. A volume that has lost writes is kept, so that the
// result can be shown again.
func (x *volumeDrill) finishDrill(ctx context.Context, d *drill.Drill) error {
	ctx, cancel := scratch.AfterInterrupt(ctx, x.timeout)
	defer cancel()
	r, err := d.Verify(ctx)
	if err != nil {
		return err
	}
	if r.Lost == 0 && !x.keep {
		// Ctrl-C also ends a program that reads the output, such as tee. The result must not vanish with the volume.
		verdict := fmt.Sprintf("None of %d flushed writes was lost.", r.Writes)
		if r.Writes == 0 {
			verdict = "No write was flushed, so the drill proves nothing."
		}
		x.options.Print("%s Erasing %s.", verdict, r.Volume)
		err = d.Delete(ctx)
		r.Kept = err != nil
		if r.Kept && api.AsError(err).Code != api.CodeRefused {
			err = d.Remains(err)
		}
	}
	if err := printOne(x.app, r, drillResultView()); err != nil {
		return err
	}
	switch {
	case r.Lost > 0:
		return api.Errorf(api.CodeInternal,
			"check the write caches of the nodes' disks and controllers; then run "+advice.Run("volume drill %s --discard", r.Volume),
			"volume drill: %d of %d flushed writes were lost", r.Lost, r.Writes)
	case err == nil && r.Writes == 0:
		return api.Errorf(api.CodeInternal, "clusteradm status", "volume drill: no write was flushed, so the drill proves nothing")
	}
	return err
}

func (x *volumeDrill) discardDrill(ctx context.Context, volume string) error {
	if err := x.confirm(ctx, "erase the drill's volume "+volume+" without verifying it"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, x.timeout)
	defer cancel()
	if err := drill.Discard(ctx, x.options, volume); err != nil {
		return err
	}
	done := api.Done{APIVersion: api.Version, Message: "the drill of " + volume + " was discarded"}
	return x.printDone(done, done.Message)
}
