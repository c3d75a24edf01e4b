package verbs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/poll"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// volumeWaiter blocks until an operation on a volume has ended, and returns a text for its result.
type volumeWaiter func(a *app, ctx context.Context, volume string) (result string, err error)

func (a *app) volumeWaitCmd() *cobra.Command {
	c := a.verb("wait NAME", "Wait until the resync, scrub or verification of a volume is complete", nil)
	c.Long = `Wait until all replicas of a volume are in sync, until a clone is independent of
its source, and until a running scrub or verification is complete. On a
terminal, the command shows a progress bar.

The command waits without a limit unless you set --timeout. Interrupting it does
not stop the operation. The exit status is not 0 if a scrub or verification
fails, or leaves damaged or differing blocks.`
	c.RunE = func(c *cobra.Command, args []string) error {
		return a.runWaiter(c, args[0], func(a *app, ctx context.Context, volume string) (string, error) {
			v, err := a.pollVolume(ctx, volume, func(*api.Volume, *progressBar) bool { return true })
			if err != nil {
				return "", err
			}
			if v.Rollback != nil {
				if _, err := a.followRollback(ctx, *v.Rollback); err != nil {
					return "", err
				}
			}
			checked := ""
			if isCopying(&v) {
				if checked, err = a.waitForClone(ctx, v.UUID); err != nil {
					return "", err
				}
				checked += "\n"
			}
			for _, kind := range []checkKind{scrubOf, comparisonOf} {
				if s := kind(&v); s != nil && s.State == "running" {
					result, err := a.followCheck(ctx, v.UUID, kind, s.Began)
					if err != nil {
						return "", err
					}
					checked += result + "\n"
				}
			}
			synced, err := a.waitForResync(ctx, v.UUID)
			return checked + synced, err
		})
	}
	return c
}

// addWaitFlag adds --wait to a command that starts an operation on the volume in its first argument.
func (a *app) addWaitFlag(c *cobra.Command, until string, wait volumeWaiter) {
	wanted := c.Flags().Bool("wait", false, "wait until "+until+", and show the progress on a terminal")
	start := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if stop, _ := c.Flags().GetBool("stop"); stop && *wanted { // not every command has --stop
			return usagef("", "%s: --stop and --wait cannot be used together", commandName(c))
		}
		if err := start(c, args); err != nil || !*wanted {
			return err
		}
		return a.runWaiter(c, args[0], wait)
	}
}

// runWaiter runs wait and prints its result. The default of --timeout does not apply, because these
// operations can take hours.
func (a *app) runWaiter(c *cobra.Command, volume string, wait volumeWaiter) error {
	ctx, cancel := a.explicitTimeout(c)
	defer cancel()
	result, err := wait(a, ctx, volume)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return api.Errorf(api.CodeTimeout, advice.Run("volume wait %s", volume),
			"stopped waiting for volume %s after %s; the operation continues in the background", volume, a.timeout)
	}
	if err == nil && (a.format == "table" || a.format == "wide") {
		fmt.Fprintln(a.Err, result)
	}
	return err
}

// pollVolume reads a volume until done returns true. It continues through an election or a restart
// of clusterd, unless the command's first request fails.
func (a *app) pollVolume(ctx context.Context, name string, done func(*api.Volume, *progressBar) bool) (api.Volume, error) {
	bar := a.progress()
	defer bar.clear()
	loop := a.patientWait(bar)
	loop.FirstMustSucceed = !a.answered.Load()
	return poll.Until(ctx, loop, func(ctx context.Context) (api.Volume, error) {
		return call(ctx, a, api.RouteGetVolume, api.ByName{Name: name})
	}, func(v api.Volume) (bool, error) {
		name = v.UUID // the volume may be renamed meanwhile
		return done(&v, bar), nil
	})
}

// isServed reports whether v includes the report of a serving primary. Without that report, the
// progress of the volume's operations is unknown.
func isServed(v *api.Volume) bool {
	return slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Node == v.Primary && r.Role == "serving" })
}

// isFullyReported reports whether v is served and includes the report of every in-sync replica. A new
// leader receives those reports one by one.
func isFullyReported(v *api.Volume) bool {
	return isServed(v) &&
		!slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Role == "" && slices.Contains(v.ISR, r.Node) })
}

// waitForResync waits until every replica of a volume is in sync and none is being replaced.
func (a *app) waitForResync(ctx context.Context, name string) (string, error) {
	v, err := a.pollVolume(ctx, name, func(v *api.Volume, bar *progressBar) bool {
		var done, total int64
		waiting := ""
		for _, r := range v.Members {
			switch {
			case r.State == "resyncing":
				done, total = done+r.Done, total+r.Done+r.Dirty
				waiting = "the replica on " + r.Node + " is being resynchronized"
			case !slices.Contains(v.ISR, r.Node):
				waiting = "the replica on " + r.Node + " is " + r.State
			case r.Replaces != "":
				waiting = "the replica on " + r.Replaces + " is being removed"
			}
		}
		switch {
		case !isServed(v):
			bar.note("waiting: volume " + v.Name + " is not being served")
		case waiting == "":
			return true
		case total > 0:
			bar.update("resync of "+v.Name, done, total)
		default:
			bar.note("waiting: " + waiting)
		}
		return false
	})
	text := "all replicas of volume " + v.Name + " are in sync"
	if v.Snapshots != nil {
		text += "; they copy missing snapshots afterward, which clusteradm task list shows"
	}
	return text, err
}

// checkKind returns the running or most recent check of one kind, or nil. A scrub and a replica
// comparison can run at the same time.
type checkKind func(*api.Volume) *api.Scrub

func comparisonOf(v *api.Volume) *api.Scrub { return v.Compared }

func scrubOf(v *api.Volume) *api.Scrub {
	if v.Checksums == nil {
		return nil
	}
	return v.Checksums.Scrub
}

// waitForCheck waits for the scrub or replica comparison of a volume that began last.
func (a *app) waitForCheck(ctx context.Context, name string) (string, error) {
	v, err := a.pollVolume(ctx, name, func(v *api.Volume, bar *progressBar) bool {
		if !isServed(v) {
			bar.note("waiting: volume " + v.Name + " is not being served")
		}
		return isServed(v)
	})
	if err != nil {
		return "", err
	}
	kind, began := comparisonOf, time.Time{}
	if v.Compared != nil {
		began = v.Compared.Began
	}
	if s := scrubOf(&v); s != nil && s.Began.After(began) {
		kind, began = scrubOf, s.Began
	}
	return a.followCheck(ctx, v.UUID, kind, began)
}

// followCheck waits for the check of a volume that has the given kind and start time. It returns an
// error unless the check has read the whole volume and left no damage.
func (a *app) followCheck(ctx context.Context, name string, kind checkKind, began time.Time) (string, error) {
	v, err := a.pollVolume(ctx, name, func(v *api.Volume, bar *progressBar) bool {
		if !isServed(v) {
			bar.note("waiting: volume " + v.Name + " is not being served")
			return false
		}
		s := kind(v)
		if s == nil || !s.Began.Equal(began) || s.State != "running" {
			return true
		}
		bar.update("check of "+v.Name, s.Done, s.Size)
		return false
	})
	if err != nil {
		return "", err
	}
	show := advice.Run("volume status %s -o wide", v.Name)
	switch s := kind(&v); {
	case s == nil || !s.Began.Equal(began):
		return "", api.Errorf(api.CodeConflict, show,
			"the check of volume %s was interrupted, because its primary has moved or restarted; start it again", v.Name)
	case s.State != "done":
		return "", api.Errorf(api.CodeConflict, show, "the check of volume %s has %s after %s of %s%s", v.Name, s.State,
			size.Format(s.Done), size.Format(s.Size), suffix(": ", s.Error))
	case s.Differ > 0:
		return "", api.Errorf(api.CodeConflict, "clusteradm volume verify --help",
			"the replicas of volume %s differ in %s, and the cluster cannot determine which one is correct",
			v.Name, size.Format(int64(s.Differ)))
	case v.Checksums != nil && v.Checksums.Damaged > 0:
		return "", api.Errorf(api.CodeConflict, advice.Run("volume show %s", v.Name),
			"volume %s has %d damaged blocks that no replica can repair", v.Name, v.Checksums.Damaged)
	case s == v.Compared && s.Damaged > 0:
		return fmt.Sprintf("the check of volume %s is complete; %s was repaired", v.Name, size.Format(int64(s.Damaged))), nil
	case v.Snapshots != nil:
		return "the check of volume " + v.Name + " is complete; no damage remains in its current data, and " +
			"clusteradm status reports any damage that the background check finds in its snapshots", nil
	}
	return "the check of volume " + v.Name + " is complete; no damage remains", nil
}

// waitForComparisonFrom waits until the in-sync replicas have compared their data and snapshots with those
// on the node from, and returns an error if a difference remains or a replica did not finish. That node
// compares no snapshots itself, so its own finding is from an earlier comparison.
func (a *app) waitForComparisonFrom(ctx context.Context, name, from string) (string, error) {
	v, err := a.pollVolume(ctx, name, func(v *api.Volume, _ *progressBar) bool { return isFullyReported(v) })
	if err != nil {
		return "", err
	}
	comparing := map[string]bool{} // determined first, because a restart erases a replica's SnapshotCheck
	for _, r := range v.Members {
		comparing[r.Node] = r.Node != from && slices.Contains(v.ISR, r.Node) && r.SnapshotCheck != ""
	}
	result, err := a.waitForCheck(ctx, name)
	if err != nil {
		return result, err
	}
	v, err = a.pollVolume(ctx, name, func(v *api.Volume, bar *progressBar) bool {
		for _, r := range v.Members {
			if comparing[r.Node] && slices.Contains(v.ISR, r.Node) && r.SnapshotCheck == api.SnapshotCheckRunning {
				bar.note("waiting: the replica on " + r.Node + " is comparing its snapshots")
				return false
			}
		}
		return isFullyReported(v)
	})
	if err != nil || v.Snapshots == nil {
		return result, err
	}
	repeat := advice.Run("volume verify %s --from %s", v.Name, from)
	for _, r := range v.Members {
		switch {
		case !comparing[r.Node]:
		case r.SnapshotsDiffer:
			return result, api.Errorf(api.CodeConflict, repeat,
				"the snapshots of volume %s still differ on %s; repeat the command to set the other replicas aside", v.Name, r.Node)
		case r.SnapshotCheck != api.SnapshotCheckDone:
			err = api.Errorf(api.CodeConflict, repeat,
				"the replica on %s did not finish comparing the snapshots of volume %s", r.Node, v.Name)
		}
	}
	return result, err
}

// suffix returns text after separator, or "" if text is empty.
func suffix(separator, text string) string {
	if text == "" {
		return ""
	}
	return separator + text
}
