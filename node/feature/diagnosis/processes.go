package diagnosis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// processLimit returns how long a process may fail to run before a probe counts it as slow.
func (d *Diagnosis) processLimit() time.Duration {
	return max(400*time.Millisecond, d.Config.Times().TTL/5)
}

// checkControl returns the check whether this process wakes up in time.
func (d *Diagnosis) checkControl() check {
	var h history
	return func(ctx context.Context) []status.Finding {
		// The sleep is long enough that a process which runs only in short bursts cannot finish it in one.
		const nap = 250 * time.Millisecond
		began, o := d.Clock.Now(), good
		if d.Clock.Sleep(ctx, nap) == nil && d.Clock.Now().Sub(began) > nap+d.processLimit() {
			o = impaired
		}
		h.add(o, fmt.Sprintf("the process was repeatedly not scheduled for more than %v", d.processLimit()))
		return h.finding(status.Finding{Kind: status.SlowProcess, Node: d.Self().Node, Part: status.ControlProcess})
	}
}

// finding returns f with the cause if the part is unreliable, and otherwise nil.
func (h *history) finding(f status.Finding) []status.Finding {
	if f.Why = h.fault; f.Why == "" {
		return nil
	}
	return []status.Finding{f}
}

// checkWorkers returns the check whether the workers respond in time.
func (d *Diagnosis) checkWorkers() check {
	type worker struct {
		history
		incarnation string
	}
	workers := map[ipc.Kind]*worker{}
	return func(ctx context.Context) (out []status.Finding) {
		for _, k := range d.Workers.Kinds {
			r, _ := d.Workers.Report(k.Name)
			if !r.Connected { // status reports the worker as down
				continue
			}
			w := workers[k.Name]
			if w == nil || w.incarnation != r.Incarnation {
				w = &worker{incarnation: r.Incarnation}
				workers[k.Name] = w
			}
			began, limit := d.Clock.Now(), d.processLimit()
			switch err := ping(ctx, ipc.Socket(d.Config.RunDir, k.Name), limit); {
			case err == nil:
				w.add(good, "")
			case errors.Is(err, os.ErrDeadlineExceeded) && !wasPaused(d.Clock.Now().Sub(began), limit):
				w.add(impaired, fmt.Sprintf("the process repeatedly did not respond within %v", limit))
			}
			out = append(out, w.finding(status.Finding{Kind: status.SlowProcess, Node: d.Self().Node, Part: string(k.Name)})...)
		}
		return out
	}
}

// ping waits until a worker has accepted and closed an empty connection, which a worker of any release does.
func ping(ctx context.Context, socket string, limit time.Duration) error {
	c, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return err
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(limit))
	if err := c.(*net.UnixConn).CloseWrite(); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, c)
	return err
}
