package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

const (
	// diskTestInterval is the time between two test writes.
	diskTestInterval = time.Minute
	// diskTestLimit is the time after which an unfinished test write counts as failed.
	diskTestLimit = time.Minute
)

// diskTestFeature writes to the volume directory regularly, because a disk with only idle replicas would
// otherwise fail unnoticed. The result is only reported, and never takes a replica out of service.
type diskTestFeature struct {
	clock  env.Clock
	write  func() error
	format func() uint32 // format returns the active cluster format.

	running atomic.Pointer[env.Boot] // the start of the unfinished write, or nil
	failure atomic.Pointer[string]   // the error of the last write, or nil
}

// run tests the disk until ctx is done. It blocks while the disk hangs, so nothing may wait for it.
func (f *diskTestFeature) run(ctx context.Context) {
	for f.clock.Sleep(ctx, diskTestInterval) == nil {
		f.test()
	}
}

func (f *diskTestFeature) test() {
	f.running.Store(new(f.clock.Now()))
	defer f.running.Store(nil)
	err := f.write()
	// A full or unmounted disk has a problem of its own, and the first replica creates the directory.
	for _, harmless := range []error{nil, syscall.ENOSPC, syscall.EDQUOT, volumedir.ErrUnmounted, fs.ErrNotExist} {
		if errors.Is(err, harmless) {
			f.failure.Store(nil)
			return
		}
	}
	f.failure.Store(new(err.Error()))
}

func (f *diskTestFeature) report(d *ipc.StorageDetail) {
	why := f.failure.Load()
	if began := f.running.Load(); began != nil && f.clock.Now().Sub(*began) >= diskTestLimit {
		why = new(fmt.Sprintf("no response within %.0f s", diskTestLimit.Seconds()))
	}
	if why != nil && f.format() >= clusterformat.DiskTests {
		d.Said.Add(ipc.DiskTestFeature, ipc.DiskTestReport{Failure: *why})
	}
}

func (*diskTestFeature) configure(*desired, []netip.AddrPort, *target.Config) {}
func (*diskTestFeature) act(context.Context, *desired, string, error) bool    { return false }
func (*diskTestFeature) end()                                                 {}

// testVolumeDir makes a test write, unless the node must not use its volume directory. That has a report of its own.
func (w *worker) testVolumeDir() error {
	if w.aside.claimDirectory() != nil {
		return volumedir.ErrUnmounted
	}
	return volumedir.Dir{Path: w.cfg.VolumeDir(), DataDir: w.cfg.DataDir}.TestWrite()
}
