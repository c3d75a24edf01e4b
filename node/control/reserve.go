package control

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// The reserve is a preallocated file that holds disk space in data_dir, so that other applications
// cannot use it. When the disk is full, clusterd releases the reserve before it writes anything. It
// can therefore start, report the full disk as a cluster member, and be used to delete the data
// that fills the disk. The free space that volumes leave (block/file.Room) does not help here,
// because any other writer can consume it.

// reserveFile is the name of the reserve in data_dir.
const reserveFile = "reserve"

// reserveOf returns how many bytes to reserve on a filesystem of size bytes. The Raft log and its
// snapshots grow by less than that, even if the full disk goes unnoticed for a day.
func reserveOf(size int64) int64 { return min(32<<20, size/64) }

// keepReserve releases the reserve in dir if the disk is full, and creates it if three times its
// size is free. It returns the number of bytes released.
func keepReserve(dir string, at api.Space) (given int64, err error) {
	path, want := filepath.Join(dir, reserveFile), reserveOf(at.Size)
	have := int64(0)
	if st, err := os.Stat(path); err == nil {
		have = st.Size()
	}

	switch {
	case want == 0:
	case have > 0 && at.Free < want/2:
		if err := os.Remove(path); err != nil {
			return 0, fmt.Errorf("release the reserved space in data_dir: %w", err)
		}
		return have, nil
	case have == 0 && at.Free >= 3*want:
		return 0, makeReserve(path, want)
	}
	return 0, nil
}

// keepReserve maintains the reserve in data_dir. Errors are only logged, and the node keeps
// running.
func (d *Daemon) keepReserve(at api.Space) {
	given, err := keepReserve(d.cfg.DataDir, at)
	if given > 0 {
		d.log.Warn("data_dir is full; released the reserved space", zap.String("data_dir", d.cfg.DataDir),
			zap.String("reserve", status.Bytes(given)),
			zap.String("next", "free up disk space in data_dir; see clusteradm status"))
	}
	if err != nil {
		d.log.Warn("cannot maintain the reserved space in data_dir", zap.Error(err))
	}
}

// makeReserve allocates either all size bytes or nothing. A filesystem that does not support
// preallocation gets no reserve.
func makeReserve(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("reserve space in data_dir: %w", err)
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, size)
	if err = errors.Join(err, f.Close()); err == nil {
		return nil
	}
	if rerr := os.Remove(path); rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
		err = errors.Join(err, rerr)
	}
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSPC) {
		return nil
	}
	return fmt.Errorf("reserve space in data_dir: %w", err)
}

// keepSpares creates the spares of the files that a restart on a full disk must write.
func keepSpares(dataDir string) {
	for _, path := range []string{filepath.Join(dataDir, identity.File), stoppedPath(dataDir)} {
		_ = durable.KeepSpare(path) // status reports a full or failing disk
	}
}

// allocateRaftLog allocates the sparse file of the Raft log, and space for its growth. Unlike the
// reserve, that space also serves while another application keeps taking every free block.
func allocateRaftLog(ctx context.Context, dir string, at api.Space) {
	path, growth := raftlog.LogPath(dir), reserveOf(at.Size)/2
	st, err := os.Stat(path)
	if err != nil {
		return
	}
	if missing, err := file.Unallocated(path, st.Size()+growth); err == nil && missing > 0 && missing+2*growth <= at.Free {
		_ = file.Allocate(ctx, path, st.Size()+growth) // it is repeated, and status reports a full disk
	}
}
