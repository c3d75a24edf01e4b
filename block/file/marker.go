package file

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
)

// SyncMarker is a file of one byte that is set while a sync of a store is in progress, and stays
// set when a sync fails. The kernel reports a failed sync only once, so a process that dies during
// a sync would otherwise take the error with it. The file belongs on a tmpfs: it has to outlive the
// process but not the boot, and must not depend on the store's disk.
type SyncMarker struct {
	path  string
	found bool

	mu    sync.Mutex
	f     *os.File // nil after Close
	syncs int
}

// OpenSyncMarker opens the marker at path, or creates it. A marker that was set stays set until
// Acknowledge is called.
func OpenSyncMarker(path string) (*SyncMarker, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open sync marker: %w", err)
	}
	var b [1]byte
	if _, err = f.ReadAt(b[:], 0); errors.Is(err, io.EOF) {
		_, err = f.WriteAt(b[:], 0) // later writes need no space
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open sync marker: %w", err), f.Close())
	}
	m := &SyncMarker{path: path, f: f, found: b[0] != 0}
	if m.found {
		m.syncs = 1
	}
	return m, nil
}

// Found reports whether an earlier process left the marker set, so that unflushed writes may be
// lost.
func (m *SyncMarker) Found() bool { return m != nil && m.found }

// Acknowledge releases the mark that was found. Call it once, after the loss is recorded durably.
func (m *SyncMarker) Acknowledge() {
	if m.Found() {
		m.end()
	}
}

func (m *SyncMarker) begin() { m.count(1) }

func (m *SyncMarker) end() { m.count(-1) }

func (m *SyncMarker) count(n int) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	was := min(m.syncs, 1)
	m.syncs += n
	if now := min(m.syncs, 1); now != was && m.f != nil {
		// the byte is already allocated, and the sync cannot wait if this fails
		_, _ = m.f.WriteAt([]byte{byte(now)}, 0)
	}
}

// Close closes the marker, and removes its file unless it is set.
func (m *SyncMarker) Close() error {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.f == nil {
		return nil
	}
	err := m.f.Close()
	m.f = nil
	if m.syncs == 0 {
		err = errors.Join(err, os.Remove(m.path))
	}
	return err
}
