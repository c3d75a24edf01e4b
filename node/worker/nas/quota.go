package nas

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// Constants of quotactl(2).
const (
	userQuota    = 0
	projectQuota = 2

	setQuota     = 0x800008
	getNextQuota = 0x800009

	validBlockLimits = 1
	quotaBlock       = 1024
)

// quota is struct if_nextdqblk, which extends struct if_dqblk by the ID.
type quota struct {
	hardBlocks uint64
	_          uint64
	usedBytes  uint64
	_          [5]uint64
	valid, id  uint32
}

func quotactl(command, kind uintptr, id uint32, q *quota) error {
	f, err := os.Open(nasconf.StateDir)
	if err != nil {
		return err
	}
	defer f.Close()
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, f.Fd(), command<<8|kind, uintptr(id), uintptr(unsafe.Pointer(q)), 0, 0)
	if errno != 0 {
		return fmt.Errorf("access the quotas, which need XFS with the options usrquota and prjquota: %w", errno)
	}
	return nil
}

func blocksOf(bytes int64) uint64 { return uint64(bytes+quotaBlock-1) / quotaBlock }

func setLimit(kind uintptr, id uint32, bytes int64) error {
	return quotactl(setQuota, kind, id, &quota{hardBlocks: blocksOf(bytes), valid: validBlockLimits})
}

// quotas returns the records of all IDs other than 0 that have files or a limit.
func quotas(kind uintptr) (map[uint32]quota, error) {
	out := map[uint32]quota{}
	for id := uint32(1); id != 0; {
		var q quota
		if err := quotactl(getNextQuota, kind, id, &q); errors.Is(err, unix.ENOENT) {
			break
		} else if err != nil {
			return nil, err
		}
		out[q.id], id = q, q.id+1
	}
	return out, nil
}

// limitUsers sets the quotas of the users, and removes those of former users.
func (s *server) limitUsers() error {
	have, err := quotas(userQuota)
	if err != nil {
		return err
	}
	want := map[uint32]int64{}
	for id := range have {
		want[id] = 0
	}
	for _, u := range s.config.Users {
		want[u.UID] = u.Quota
	}
	for id, bytes := range want {
		if have[id].hardBlocks != blocksOf(bytes) {
			err = errors.Join(err, setLimit(userQuota, id, bytes))
		}
	}
	return err
}

// measureUsage updates the sizes in the status.
func (s *server) measureUsage() (err error) {
	users, userErr := quotas(userQuota)
	projects, projectErr := quotas(projectQuota)
	s.status.Users, s.status.Shares = map[string]int64{}, map[string]int64{}
	s.status.Owners, s.userQuotas = s.owners.report(users), users
	for name, u := range s.config.Users {
		s.status.Users[name] = int64(users[u.UID].usedBytes + users[nasconf.SuspendedID(u.UID)].usedBytes)
	}
	var full []string
	for _, share := range nasconf.Sorted(s.config.Shares) {
		used := int64(projects[s.projects[share.Name]].usedBytes)
		s.status.Shares[share.Name] = used
		if share.Quota > 0 && almostFull(share.Quota, share.Quota-used, slices.Contains(s.status.Full, share.Name)) {
			full = append(full, share.Name)
		}
	}
	s.status.Full = full
	s.status.Size, s.status.Free, err = space()
	s.status.Free = max(0, s.status.Free-headroom)
	s.status.Filling = almostFull(s.status.Size, s.status.Free, s.status.Filling)
	return errors.Join(err, userErr, projectErr)
}

// almostFull reports whether less than 10% is free, or less than 15% if the last result was true.
func almostFull(size, free int64, last bool) bool {
	return free < size/10 || last && free < size/100*15
}

// Constants of ioctl_xfs_fsgetxattr(2).
const (
	getAttributes  = 0x801c581f
	setAttributes  = 0x401c5820
	inheritProject = 0x200
)

// attributes is struct fsxattr.
type attributes struct {
	flags   uint32
	_       [2]uint32
	project uint32
	_       [3]uint32
}

// ensureProject returns the XFS project of a directory, and assigns an unused one if it has none.
func (s *server) ensureProject(dir string) (uint32, error) {
	f, err := os.Open(dir)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var a attributes
	ioctl := func(request uintptr) error {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(&a))); errno != 0 {
			return fmt.Errorf("access the project of %s: %w", dir, errno)
		}
		return nil
	}
	if err := ioctl(getAttributes); err != nil || a.project != 0 {
		return a.project, err
	}
	used, err := quotas(projectQuota)
	if err != nil {
		return 0, err
	}
	for id := range used {
		a.project = max(a.project, id)
	}
	a.project++
	// Existing files do not inherit the project. Marking them can take longer than a start may.
	if names, _ := f.Readdirnames(1); len(names) > 0 { // an empty directory returns io.EOF
		return 0, fmt.Errorf("its existing files have no XFS project: run xfs_quota -x -c 'project -s -p %s/shares/%s %d' %[1]s",
			s.Directory, filepath.Base(dir), adoptedProject(dir))
	}
	a.flags |= inheritProject
	return a.project, ioctl(setAttributes)
}

// adoptedProject returns the project to suggest for a directory. The next unused project would be the
// same for all directories that are waiting for one.
func adoptedProject(dir string) uint32 { return 1<<30 | crc32.ChecksumIEEE([]byte(dir))>>3 }
