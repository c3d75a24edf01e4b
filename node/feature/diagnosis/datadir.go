package diagnosis

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// checkDataDir returns the check of the disk that holds data_dir. An idle cluster writes nothing to the Raft
// log, so a failed disk would otherwise be noticed only when the next failover needs it. The probe only reads,
// because a sync would flush the cache of a disk that may also hold volumes.
func (d *Diagnosis) checkDataDir() check {
	var h history
	var result chan error // of the read in progress, which may hang indefinitely
	return func(ctx context.Context) []status.Finding {
		limit := max(500*time.Millisecond, d.Config.Times().TTL/4)
		fresh := result == nil
		if fresh {
			result = make(chan error, 1)
			go func(to chan<- error) { to <- readFromDisk(filepath.Join(d.Config.DataDir, identity.File)) }(result)
		}
		select {
		case err := <-result:
			result = nil
			if errors.Is(err, unix.EIO) {
				h.add(impaired, err.Error())
			} else if fresh {
				h.add(good, "")
			}
		case <-time.After(limit):
			h.add(impaired, fmt.Sprintf("reads repeatedly took more than %v", limit))
		case <-ctx.Done():
		}
		d.diskFailed.Store(count(last(h.outcomes, 1), impaired) > 0)
		return h.finding(status.Finding{Kind: status.FailingDataDir, Node: d.Self().Node})
	}
}

// readFromDisk reads the first page of a file, bypassing the page cache if the filesystem can.
func readFromDisk(path string) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if errors.Is(err, unix.EINVAL) {
		f, err = os.Open(path)
	}
	if err != nil {
		return err
	}
	defer f.Close()
	page, err := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	_, err = f.Read(page)
	return errors.Join(err, unix.Munmap(page))
}
