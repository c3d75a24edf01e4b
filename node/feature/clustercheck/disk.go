package clustercheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/internal/volume/gauge"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
)

// DiskWorker is the argument of "clusterd worker" that runs MeasureDisk.
const DiskWorker = "measure-disk"

const (
	// diskTimeout limits a measurement, which takes five seconds on a disk that works.
	diskTimeout = 20 * time.Second
	// The test file has between minFileSize and maxFileSize bytes.
	minFileSize = 8 << 20
	maxFileSize = 256 << 20
)

// measureDisk runs MeasureDisk in a process of its own, because a thread that waits for a hung disk cannot be stopped.
func (c *checker) measureDisk(ctx context.Context) *api.DiskMeasurement {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	m := &api.DiskMeasurement{Path: c.Config.VolumeDir()}
	select {
	case c.diskSlot <- struct{}{}:
		defer func() { <-c.diskSlot }()
	case <-ctx.Done():
		m.Error = "another measurement is still running"
		return m
	}
	r, err := run.Program{Path: c.Binary.Running(), Args: []string{os.Args[0], "worker", DiskWorker, m.Path, c.Config.DataDir},
		Env: c.Binary.Environ(), Group: run.NewSession, DeathSignal: unix.SIGKILL, KeepLocale: true}.Run(ctx)
	if err == nil {
		err = json.Unmarshal([]byte(r.Stdout), m)
	}
	switch {
	case r.Stopped:
		m.Error = "the disk did not complete the test writes within " + diskTimeout.String()
	case err != nil:
		m.Error = strings.TrimSpace(fmt.Sprintf("%v %s", err, r.Stderr))
	}
	return m
}

// MeasureDisk measures the disk of a volume directory, and writes an api.DiskMeasurement to out.
func MeasureDisk(dir volumedir.Dir, out io.Writer) error {
	if err := sched.Normal(); err != nil {
		return fmt.Errorf("reset the scheduling policy: %w", err)
	}
	_ = sched.Nice(0) // a container may deny this
	return json.NewEncoder(out).Encode(measure(context.Background(), dir))
}

func measure(ctx context.Context, dir volumedir.Dir) api.DiskMeasurement {
	m := api.DiskMeasurement{Path: dir.Path}
	err := dir.Check()
	if err == nil {
		m.SystemDisk = capacity.OnSystemDisk(dir.Path)
		m.Speed, err = writeTestFile(ctx, dir)
	}
	switch {
	case errors.Is(err, volumedir.ErrUnmounted):
		m.Unmounted = true
	case errors.Is(err, block.ErrNoSpace):
		m.Full = true
	case err != nil:
		m.Error = err.Error()
	}
	return m
}

// writeTestFile measures a file without a name, which the kernel frees however this process ends.
func writeTestFile(ctx context.Context, dir volumedir.Dir) (*api.WriteSpeed, error) {
	f, err := os.OpenFile(dir.Path, unix.O_TMPFILE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create a test file without a name: %w", err)
	}
	defer f.Close()
	if err := dir.Check(); err != nil { // the open file now keeps the disk mounted
		return nil, err
	}
	// Replicas also use the page cache on a filesystem that has no direct I/O.
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT); err != nil && !errors.Is(err, unix.EINVAL) {
		return nil, fmt.Errorf("enable direct I/O: %w", err)
	}
	free, total, err := file.Space(dir.Path)
	if err != nil {
		return nil, err
	}
	size := testFileSize(free, total)
	if size == 0 {
		return nil, block.ErrNoSpace
	}
	if err := f.Truncate(size); err != nil {
		return nil, err
	}
	speed, err := gauge.Storage(ctx, testFile{f}, size)
	if err != nil {
		return nil, err
	}
	return (*api.WriteSpeed)(&speed), nil
}

// testFileSize returns the size of the test file on a filesystem, or 0 if the file would need the space below which
// snapshots are evicted or deleted volumes are purged. Hosts keep at least half of the space above that level.
func testFileSize(free, total int64) int64 {
	for size := int64(maxFileSize); size >= minFileSize; size /= 2 {
		left := free - 2*size
		if file.Spare(left, total) >= 0 && !leader.IsLowOnSpace(lease.DiskSpace{Volumes: api.Space{Free: left, Size: total}}) {
			return size
		}
	}
	return 0
}

// testFile presents a file as a gauge.Device.
type testFile struct{ f *os.File }

// Write implements gauge.Device.
func (t testFile) Write(_ context.Context, p []byte, off int64) error {
	_, err := t.f.WriteAt(p, off)
	return err
}

// Flush implements gauge.Device.
func (t testFile) Flush(context.Context) error {
	return os.NewSyscallError("fdatasync", unix.Fdatasync(int(t.f.Fd())))
}
