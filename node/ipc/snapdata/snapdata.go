// Package snapdata carries the contents of snapshots between processes. The protocol is HTTP. A
// storage worker serves it to the other storage workers on the replication port, and to the
// processes of its own node on a Unix socket. On that socket, it also serves the snapshots that
// only other nodes have.
package snapdata

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/block"
)

// Source is a read-only device with the plaintext of a snapshot. Its unmapped extents read as
// zeroes.
type Source interface {
	block.Device
	// Changed returns, in order, ranges within [off, off+n) that include every block in which this
	// snapshot differs from the snapshot since, which may be older or newer. A snapshot counts as
	// zeroes beyond its size. Extent.Mapped has no meaning in the result. The argument
	// since may be snap.Current.
	Changed(ctx context.Context, since uint64, off, n int64) ([]block.Extent, error)
}

// ErrNotFound means that the snapshot does not exist, or no longer exists.
var ErrNotFound = errors.New("snapshot not found")

const (
	// MaxRead is the largest number of bytes in one request. A client splits longer reads.
	MaxRead = 4 << 20
	// Window is the largest range that one request lists. Callers of Extents and Changed should not
	// ask for more at a time, because the result can have one extent for every 4 KiB.
	Window = 1 << 30
)

// Socket returns the path of the storage worker's socket.
func Socket(runDir string) string { return filepath.Join(runDir, "snap.sock") }
