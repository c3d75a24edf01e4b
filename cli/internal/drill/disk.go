package drill

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// retryInterval is the rest after a failed login or command.
const retryInterval = 500 * time.Millisecond

// disk is a scratch.Device that can log in again. An open disk fails all flushes once one has failed, which
// is how the cluster reports that a power loss has taken unflushed writes.
type disk struct {
	lun  api.Scratch
	open atomic.Pointer[scratch.Disk]
}

// login replaces the sessions of the disk. It repeats the login until ctx ends.
func (d *disk) login(ctx context.Context) (err error) {
	d.logout()
	for {
		opened, failure := scratch.Open(ctx, d.lun)
		if failure == nil {
			d.open.Store(opened)
			return nil
		}
		if err == nil || ctx.Err() == nil { // the last attempt only knows that it was interrupted
			err = failure
		}
		if (env.Real{}).Sleep(ctx, retryInterval) != nil {
			return err
		}
	}
}

func (d *disk) logout() {
	if old := d.open.Swap(nil); old != nil {
		_ = old.Close() // only flushed writes count
	}
}

func (d *disk) node() string {
	if open := d.open.Load(); open != nil {
		return open.Node()
	}
	return "no node"
}

func (d *disk) ReadAt(ctx context.Context, p []byte, off int64) error {
	return d.open.Load().ReadAt(ctx, p, off)
}

func (d *disk) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return d.open.Load().WriteAt(ctx, p, off, fl)
}

func (d *disk) Flush(ctx context.Context) error { return d.open.Load().Flush(ctx) }

func (d *disk) Interruptions() int { return d.open.Load().Interruptions() }
