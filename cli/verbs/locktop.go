package verbs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// lockSample is a document of lock top -o json.
type lockSample struct {
	APIVersion string     `json:"apiVersion"`
	Kind       string     `json:"kind"`
	Time       time.Time  `json:"time"`
	Locks      []lockInfo `json:"locks"`
}

func (a *app) lockTopCmd(space *string) *cobra.Command {
	var count int
	var interval time.Duration
	c := a.verb("top", "Monitor the most contended locks", nil)
	c.Long = `Show the locks that applications hold, sorted by the number of waiters. The
command runs until it is interrupted or has shown --count samples. On a
terminal, each sample replaces the previous one. -o json prints one object per
sample.`
	c.RunE = func(c *cobra.Command, _ []string) error {
		switch {
		case a.format == "name" || a.format == "yaml":
			return usagef("", "lock top: -o %s is not supported: use table, wide or json", a.format)
		case interval < 100*time.Millisecond:
			return usagef("", "lock top: invalid --interval %s: must be at least 100ms", interval)
		case count < 0:
			return usagef("", "lock top: invalid --count %d: must not be negative", count)
		}
		return a.lockTop(c.Context(), *space, count, interval)
	}
	f := c.Flags()
	f.IntVarP(&count, "count", "n", 0, "stop after this many samples (default: run until interrupted)")
	f.DurationVar(&interval, "interval", 2*time.Second, "time between samples")
	return c
}

func (a *app) lockTop(ctx context.Context, space string, count int, every time.Duration) error {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for n := 1; ; n++ {
		actx, cancel := context.WithTimeout(ctx, a.timeout)
		all, err := a.lockUses(actx, space, "")
		cancel()
		switch {
		case ctx.Err() != nil:
			// C is the normal way to exit
			return nil
		case err != nil && (count > 0 || !isTerminal(a.Out)):
			return err
		case err != nil: // the lock manager may come back
			fmt.Fprintf(a.Out, "\x1b[H\x1b[2J%s\n", clean(api.AsError(err).Message))
		default:
			if err := a.printLocks(all); err != nil {
				return err
			}
		}
		if n == count {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (a *app) printLocks(all []lockUse) error {
	locks := lockInfos(all)
	slices.SortStableFunc(locks, func(x, y lockInfo) int { return cmp.Compare(len(y.Waiters), len(x.Waiters)) })
	at := a.Now().UTC()
	if a.format == "json" {
		return json.NewEncoder(a.Out).Encode(lockSample{APIVersion: api.Version, Kind: "LockSample", Time: at,
			Locks: append([]lockInfo{}, locks...)})
	}
	var b bytes.Buffer
	if isTerminal(a.Out) {
		b.WriteString("\x1b[H\x1b[2J")
	}
	fmt.Fprintf(&b, "%s   %d locks\n", at.Format("15:04:05Z"), len(locks))
	if len(locks) > 0 {
		tableOf(a, locks, a.lockView()).write(&b, "")
	}
	_, err := a.Out.Write(b.Bytes())
	return err
}
