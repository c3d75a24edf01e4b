package nas

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// snapshotsOf returns the directory that has the snapshots of a share.
func snapshotsOf(share string) string {
	return filepath.Join(nasconf.SharesDir, nasconf.SnapshotsName, share)
}

// bindSnapshots mounts each share's directory of each snapshot, and unmounts those that are gone.
func (s *server) bindSnapshots() (err error) {
	labels, wanted := map[string][]string{}, map[string]bool{}
	for _, snapshot := range s.config.Snapshots {
		for share := range s.config.Shares {
			if !s.mayOffer(nashost.Inside.Path(nashost.SnapshotsDir, snapshot.Volume), share) {
				continue
			}
			from := nashost.Inside.Path(nashost.SnapshotsDir, snapshot.Volume, filepath.Base(nasconf.SharesDir), share)
			to := filepath.Join(snapshotsOf(share), snapshot.Label())
			if !s.bound[to] {
				if _, missing := os.Stat(from); errors.Is(missing, os.ErrNotExist) {
					continue // the share is newer than the snapshot
				}
				if failed := bindSnapshot(from, to); failed != nil {
					err = errors.Join(err, failed)
					continue
				}
			}
			s.bound[to], wanted[to], labels[share] = true, true, append(labels[share], snapshot.Label())
		}
	}
	s.status.Snapshots = labels
	present, _ := filepath.Glob(snapshotsOf("*/*")) // the pattern is valid
	for _, dir := range present {
		if !wanted[dir] {
			err = errors.Join(err, s.unbind(dir))
		}
	}
	return err
}

func bindSnapshot(from, to string) error {
	if err := refuseLinks(from, to); err != nil {
		return err
	}
	return bind(from, to)
}

func (s *server) unbind(dir string) error {
	if err := refuseLinks(filepath.Dir(dir)); err != nil {
		return err
	}
	if s.bound[dir] {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
		delete(s.bound, dir)
	}
	return os.Remove(dir)
}
