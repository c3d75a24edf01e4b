package locks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/dlm/kctl"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// kernel is the Linux side of the driver. It holds the kernel's lock manager for this cluster.
type kernel struct {
	w   *worker
	srv *ipc.Server
	cfg config.Config
	log *zap.Logger
	ev  *kctl.Events
}

// These files must outlive this process, because the kernel's locks do.
func (k *kernel) memory() string  { return filepath.Join(k.cfg.RunDir, "dlm.json") }
func (k *kernel) journal() string { return filepath.Join(k.cfg.RunDir, "plocks") }

// takeControl takes control of the kernel's lock manager, or resumes from the previous worker. It
// returns kctl.ErrNone if there is no lock manager to drive.
func (k *kernel) takeControl(ctx context.Context, s ipc.State) (*control.Engine, error) {
	if err := kctl.Usable(); err != nil {
		return nil, err
	}
	if c, err := sockname.DialRoot(dlmc.OrderSocket); err == nil {
		_ = c.Close()
		return nil, fmt.Errorf("%w: dlm_controld is managing it; stop dlm_controld so that this cluster can take over",
			kctl.ErrNone)
	}
	// Applications can open lockspaces as soon as the keeper runs, so list the lockspaces before
	// starting it. A lockspace that already exists then was uncontrolled, and a later one is
	// reported by an event.
	var have []string
	keeperStart, cancel := context.WithTimeout(ctx, ipc.LocksWorkerTime(k.cfg.Times().TTL))
	defer cancel()
	ev, fresh, err := kctl.Hold(keeperStart, k.cfg.RunDir, func() (err error) {
		if have, err = kctl.Lockspaces(); err != nil {
			return err
		}
		if len(have) == 0 {
			if _, err = kctl.Open(s.Cluster); err != nil {
				return err
			}
			if err = os.RemoveAll(k.journal()); err != nil { // it belongs to the previous keeper
				return err
			}
		}
		return k.startKeeper()
	})
	if err != nil {
		return nil, err
	}
	if fresh && len(have) > 0 {
		why := fmt.Sprintf("the kernel DLM has lockspaces %v that no process was managing", have)
		return nil, errors.Join(k.requestEviction(ctx, s, why), ev.Close())
	}
	if !fresh {
		if have, err = kctl.Lockspaces(); err != nil {
			return nil, errors.Join(err, ev.Close())
		}
	}
	dlm, err := kctl.Open(s.Cluster)
	if err != nil {
		return nil, errors.Join(err, ev.Close())
	}
	var m control.Memory
	if len(have) == 0 {
		if err := os.Remove(k.journal()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errors.Join(err, ev.Close())
		}
	} else {
		b, err := os.ReadFile(k.memory())
		if err == nil {
			err = json.Unmarshal(b, &m)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errors.Join(fmt.Errorf("read the state of the previous locks worker: %w", err), ev.Close())
		}
	}
	if id, addr, ok := dlm.Self(); ok && m.Comms[id] == "" {
		m.Self(id, addr)
	}
	if err := k.w.persistLease(filepath.Join(k.cfg.RunDir, "dlm.lease"), len(have) > 0); err != nil {
		return nil, errors.Join(err, ev.Close())
	}
	e := control.New(dlm, m, k.save)
	if err := e.Resume(); err != nil {
		return nil, errors.Join(err, ev.Close())
	}
	k.ev = ev
	return e, nil
}

func (k *kernel) save(m control.Memory) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return durable.WriteFile(k.memory(), b, 0o600)
}

// requestEviction requests this node's eviction because its lockspaces are stopped and cannot continue.
// It returns kctl.ErrNone if the cluster has accepted the request.
func (k *kernel) requestEviction(ctx context.Context, s ipc.State, why string) error {
	k.log.Error("requesting the eviction of this node; reboot it", zap.String("why", why))
	if _, err := k.srv.Request(ctx, ipc.LocksLost, ipc.LockspaceRequest{Incarnation: s.Incarnation, Why: why}); err != nil {
		return err
	}
	return fmt.Errorf("%w: %s; reboot this node", kctl.ErrNone, why)
}

func (k *kernel) startKeeper() error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	cmd, err := run.Program{Args: []string{exe, "worker", "dlm-keeper", k.cfg.RunDir}, Stderr: os.Stderr,
		Group: run.NewSession}.Start()
	if err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // the keeper outlives this process; its exit status is unused
	return nil
}

// events returns a channel of kernel events. The next event is delivered only after seen has been
// called. The channel failed receives the error that ends the stream.
func (k *kernel) events(ctx context.Context) (events <-chan kctl.Event, seen func() error, failed <-chan error) {
	out, next, end := make(chan kctl.Event), make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			x, err := k.ev.Next()
			if err != nil {
				end <- err
				return
			}
			select {
			case out <- x:
				<-next
			case <-ctx.Done():
				return
			}
		}
	}()
	return out, func() error {
		if err := k.ev.Done(); err != nil {
			return err
		}
		next <- struct{}{}
		return nil
	}, end
}

// close stops the event stream. It may be called more than once.
func (k *kernel) close() { _ = k.ev.Close() }
