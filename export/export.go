// Package export opens a volume through our user-space initiator and multipath layer and exposes it
// to local applications as an NBD export on a Unix socket, as a file, or as both. It needs neither
// root nor the kernel's iSCSI initiator or device-mapper.
//
//	export.go   the sessions and the exports on top of them
//	socket.go   the Unix socket, and detection of other processes that use it
//	fusefile/   the file export
package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/export/fusefile"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// Options of Open.
type Options struct {
	// Name is the export name for NBD clients and the device name that mount(8) shows.
	Name string
	// Disk describes the paths to the volume. Open sets Disk.Session.Host so that the ISID is tied
	// to the volume. A new process therefore replaces the sessions that a killed process left at
	// the target.
	Disk multipath.Options

	// Look is polled for the current paths to the volume, which change when replicas move to other
	// nodes. It returns ErrLost if this process may no longer use the volume. Look may be nil if
	// neither can happen.
	Look func(context.Context) ([]multipath.Target, error)

	Socket   string // of the NBD server; empty: none
	File     string // path of the file; empty: none
	ReadOnly bool
	Logger   *zap.Logger // nil = none
}

// Timeouts of Close.
const (
	// LeaveTime is how long Close waits for applications to close the file and for NBD requests to
	// complete.
	LeaveTime = 15 * time.Second
	// FlushTime is how long the final flush may take. It allows for a failover of the volume to
	// another node.
	FlushTime = 45 * time.Second
)

// lookEvery is the interval between calls to Options.Look.
const lookEvery = 5 * time.Second

// ErrLost means that this process has permanently lost access to the volume.
var ErrLost = errors.New("access to the volume was lost permanently")

// Export is an exported volume.
type Export struct {
	o      Options
	disk   *bytewise.Device
	claims []io.Closer

	nbd    *nbd.Server
	file   *fusefile.File
	served sync.WaitGroup
	life   context.Context // canceled by Close
	stop   context.CancelFunc
	done   chan struct{}
	once   sync.Once             // closes done
	lost   atomic.Pointer[error] // an error that wraps ErrLost
}

// Open logs in and exports the volume. Applications can use the export as soon as Open returns.
func Open(ctx context.Context, o Options) (*Export, error) {
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if len(o.Disk.Paths) == 0 || o.Socket == "" && o.File == "" {
		return nil, errors.New("export: a path to the volume, and a socket or a file, are required")
	}
	e := &Export{o: o, done: make(chan struct{})}
	e.life, e.stop = context.WithCancel(context.WithoutCancel(ctx))
	if err := e.open(ctx); err != nil {
		return nil, errors.Join(err, e.Close(ctx))
	}
	return e, nil
}

func (e *Export) open(ctx context.Context) error {
	o := e.o
	lun := fmt.Sprintf("%s/%d", o.Disk.Paths[0].IQN, o.Disk.Paths[0].LUN)
	// Two processes with the same ISIDs would keep terminating each other's sessions.
	if err := e.claim(lun, o.Disk.Session.InitiatorName); err != nil {
		return fmt.Errorf("%s: %w", lun, err)
	}
	o.Disk.Session.Host = "export " + o.Disk.Session.InitiatorName + " " + lun
	// multipath already logs path events
	o.Disk.Logger, o.Disk.Session.Logger = o.Logger, o.Logger.WithOptions(zap.IncreaseLevel(zap.WarnLevel))
	// Sort the paths so that each portal gets the same ISID regardless of the given order.
	o.Disk.Paths = slices.Clone(o.Disk.Paths)
	slices.SortFunc(o.Disk.Paths, func(a, b multipath.Target) int { return cmp.Compare(a.Portal, b.Portal) })
	d, err := multipath.Open(ctx, o.Disk)
	if err != nil {
		return err
	}
	e.disk = bytewise.New(d)
	if o.Look != nil {
		e.served.Go(func() { e.pollPaths(d, lookEvery) })
	}

	if o.Socket != "" {
		l, err := e.listen(o.Socket)
		if err != nil {
			return err
		}
		e.nbd = nbd.NewServer(nbd.ServerOptions{Device: e.disk, Name: o.Name, ReadOnly: o.ReadOnly, Logger: o.Logger})
		e.served.Go(func() { e.serve(l) })
	}
	if o.File != "" {
		e.file, err = fusefile.Mount(o.File, fusefile.Options{Device: e.disk, Source: o.Name, ReadOnly: o.ReadOnly,
			Logger: o.Logger})
		if err != nil {
			return err
		}
		e.served.Go(func() {
			select {
			case <-e.file.Done():
				e.end()
			case <-e.life.Done():
			}
		})
	}
	return nil
}

// pollPaths polls Options.Look and adds new paths to d. It ends the export if the volume is lost.
func (e *Export) pollPaths(d *multipath.Device, every time.Duration) {
	t := time.NewTicker(every)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-e.life.Done():
			return
		}
		paths, err := e.o.Look(e.life)
		if errors.Is(err, ErrLost) {
			e.lost.Store(&err)
			e.end()
			return
		}
		for _, p := range paths {
			err = errors.Join(err, d.Add(p))
		}
		if err != nil && e.life.Err() == nil {
			e.o.Logger.Warn("cannot check for new paths to the volume", zap.Error(err))
		}
	}
}

func (e *Export) serve(l net.Listener) {
	if err := e.nbd.Serve(l); err != nil {
		e.o.Logger.Error("NBD socket stopped accepting connections", zap.Error(err))
	}
	e.end()
}

func (e *Export) end() { e.once.Do(func() { close(e.done) }) }

// Info returns the current properties of the volume.
func (e *Export) Info() block.Info { return e.disk.Info() }

// ReadAt reads from the volume. It may be called while applications use the export.
func (e *Export) ReadAt(ctx context.Context, p []byte, off int64) error {
	return e.disk.ReadAt(ctx, p, off)
}

// Done returns a channel that is closed when any part of the export ends, for example because the
// file was unmounted externally or the volume was lost.
func (e *Export) Done() <-chan struct{} { return e.done }

// Close removes the exports, flushes all writes and logs out. If it returns nil, no write was lost
// and no application was interrupted. Close stops waiting when ctx is done. If the volume is lost,
// Close does not wait and returns ErrLost.
func (e *Export) Close(ctx context.Context) error {
	e.stop()
	ctx, hurry := context.WithCancel(ctx)
	defer hurry()
	if e.lost.Load() != nil { // do not wait for writes that can never complete
		hurry()
	}
	var unserved, unmounted, unflushed error
	leave, cancel := context.WithTimeout(ctx, LeaveTime)
	defer cancel()
	var leaving sync.WaitGroup
	if e.nbd != nil {
		leaving.Go(func() { unserved = e.nbd.Shutdown(leave) })
	}
	if e.file != nil {
		leaving.Go(func() { unmounted = e.file.Close(leave) })
	}
	leaving.Wait()
	e.served.Wait()

	if e.disk != nil {
		ctx, cancel := context.WithTimeout(ctx, FlushTime)
		defer cancel()
		if !e.disk.Info().Caps.ReadOnly && !e.o.ReadOnly {
			if err := e.disk.Flush(ctx); err != nil {
				unflushed = fmt.Errorf("the most recent writes may not be durable: %w", err)
			}
		}
		unflushed = cmp.Or(unflushed, e.disk.Close())
	}
	for _, c := range e.claims {
		_ = c.Close()
	}
	if err := e.lost.Load(); err != nil {
		return *err
	}
	return errors.Join(unserved, unmounted, unflushed)
}
