package fencing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// unfenceTime is the time limit for one round of unfencing over all devices.
const unfenceTime = 10 * time.Minute

// unfenced records where this node has unfenced itself in one of its incarnations. The keys of done
// come from unfenceID.
type unfenced struct {
	incarnation uint64
	done        map[string]bool
	why         string // text of the last failure
}

// unfenceID returns the key for a node's use of a device. The key changes whenever the device is
// modified. It includes the options of the use, because they can select other disks or ports.
func unfenceID(d *fencing.Device, u fencing.Use) string {
	options := maps.Clone(u.Params)
	delete(options, "delay")
	return fmt.Sprintf("%q %d %q %q", d.Name, d.Changed, u.Plug, options) // fmt sorts the keys
}

// toUnfence returns the device uses on which this node must unfence itself, in the order of its
// fence methods. ids[i] is the unfenceID of a use, and devices[i] is the name of its device.
func (f *Fencer) toUnfence() (ids, devices []string) {
	me := f.Self().Node
	f.Cluster().Read(func(v machines.View) {
		all := v.Fencing.Devices()
		for _, w := range v.Fencing.Ways(me).Ways {
			for _, u := range w.Uses {
				i := slices.IndexFunc(all, func(d fencing.Device) bool { return d.Name == u.Device && d.Unfence })
				if i < 0 {
					continue
				}
				if id := unfenceID(&all[i], u); !slices.Contains(ids, id) {
					ids, devices = append(ids, id), append(devices, u.Device)
				}
			}
		}
	})
	return ids, devices
}

// Pending returns the devices on which this node has yet to unfence itself. In most clusters there
// are none.
func (f *Fencer) Pending() lease.Unfence {
	ids, devices := f.toUnfence()
	if len(ids) == 0 {
		return lease.Unfence{}
	}
	inc := f.Self().Incarnation
	f.mu.Lock()
	defer f.mu.Unlock()
	u := &f.mu.unfenced
	var out lease.Unfence
	for i, id := range ids {
		if (u.incarnation != inc || !u.done[id]) && !slices.Contains(out.Pending, devices[i]) {
			out.Pending, out.Error = append(out.Pending, devices[i]), u.why
		}
	}
	return out
}

// KeepUnfenced unfences this node once in each of its incarnations, and retries until that
// succeeds.
func (f *Fencer) KeepUnfenced(ctx context.Context) {
	var last uint64
	backoff := retry.Backoff{First: time.Second, Max: plan.LastPause}
	for ctx.Err() == nil {
		_, _, next := f.Cluster().Changed()
		inc := f.Self().Incarnation
		rec, known := f.Record(f.Self().Node)
		if !f.CaughtUp() || !known || !rec.Active() || rec.Incarnation != inc || f.LeaseLeft() <= 0 {
			_ = f.Clock.Sleep(ctx, 50*time.Millisecond)
			continue
		}
		if inc != last {
			if _, err := f.Unfence(ctx); err != nil {
				_ = f.Clock.Sleep(ctx, backoff.Next())
				continue
			}
			last = inc
			backoff.Reset()
		}
		select {
		case <-next:
		case <-ctx.Done():
		}
	}
}

// Unfence restores this node's access to storage on its fence devices. It is canceled when the node
// lease expires, because a node that is being fenced must not restore its own access.
func (f *Fencer) Unfence(ctx context.Context) ([]api.FenceTestResult, error) {
	f.unfencing.Lock()
	defer f.unfencing.Unlock()
	out := []api.FenceTestResult{}
	// Catch up first. A follower may not have applied a recent configuration change yet, and would
	// then find nothing to do.
	if err := f.Current(ctx); err != nil {
		return out, fmt.Errorf("read the current fence configuration for unfencing: %w", err)
	}
	ids, _ := f.toUnfence()
	if len(ids) == 0 {
		return out, nil
	}
	ctx, cancel := f.underLease(ctx, f.Clock.Now().Add(unfenceTime))
	defer cancel()
	me, inc := f.Self().Node, f.Self().Incarnation
	var ways fencing.Ways
	var devices []fencing.Device
	f.Cluster().Read(func(v machines.View) { ways, devices = v.Fencing.Ways(me), v.Fencing.Devices() })
	done := map[string]bool{}
	var errs []error
	for _, w := range ways.Ways {
		steps, err := f.stepsOf(ctx, fencing.Attempt{Node: me, Device: w.Name}, ways, devices)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		// Each use has one step, in the same order. The remaining steps only restore power.
		for i, s := range steps[:min(len(steps), len(w.Uses))] {
			d, _ := f.Device(s.Device)
			id := unfenceID(&d, w.Uses[i])
			if _, tried := done[id]; tried || !slices.Contains(ids, id) {
				continue
			}
			q := s.Request(me)
			q.Delay = 0
			res, err := f.Agents.Unfence(ctx, []agent.Request{q})
			done[id] = err == nil
			r := api.FenceTestResult{Method: w.Name, Device: s.Device, OK: err == nil, Text: "on"}
			if len(res) > 0 {
				r.TookNS = res[0].Took.Round(time.Millisecond)
			}
			if err != nil {
				r.Text = err.Error()
				errs = append(errs, fmt.Errorf("%s: %w", s.Device, err))
			}
			out = append(out, r)
		}
	}
	err := errors.Join(errs...)
	f.mu.Lock()
	u := &f.mu.unfenced
	if u.incarnation != inc || u.done == nil {
		*u = unfenced{incarnation: inc, done: map[string]bool{}}
	}
	for id, ok := range done {
		u.done[id] = ok
	}
	u.why = ""
	if err != nil {
		u.why = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	f.mu.Unlock()
	if err != nil {
		f.Log.Error("unfencing of this node failed", zap.Error(err))
		f.Event("node.unfence", "node "+me+" cannot unfence itself: "+err.Error(),
			map[string]any{"node": me, "incarnation": inc})
		return out, err
	}
	f.Log.Info("this node has unfenced itself", zap.Int("devices", len(out)))
	f.Event("node.unfence", "node "+me+" has unfenced itself", map[string]any{"node": me, "incarnation": inc})
	return out, nil
}
