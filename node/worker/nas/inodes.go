package nas

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
)

// This file lists and opens files by their inode numbers. No path is involved, so a client can neither
// hide a file with a rename, nor lead root elsewhere with a symbolic link.

// inode is struct xfs_bulkstat of ioctl_xfs_bulkstat(2).
type inode struct {
	number     uint64
	_          [5]uint64
	ctime      int64
	_          int64
	generation uint32
	_          [2]uint32
	project    uint32
	_          [13]uint32
	mode       uint16
	_          [29]uint16
}

// inodesOf yields the regular files and the directories of an XFS filesystem.
func inodesOf(volume *os.File) iter.Seq2[inode, error] {
	const bulkstat, batch = 0x8040587f, 1024 // XFS_IOC_BULKSTAT
	return func(yield func(inode, error) bool) {
		request := new(struct { // struct xfs_bulkstat_req
			next                uint64
			_, wanted, count, _ uint32
			_                   [5]uint64
			inodes              [batch]inode
		})
		for request.wanted, request.count = batch, batch; request.count > 0; {
			if _, _, errno := unix.Syscall(unix.SYS_IOCTL, volume.Fd(), bulkstat, uintptr(unsafe.Pointer(request))); errno != 0 {
				yield(inode{}, fmt.Errorf("list the inodes: %w", errno))
				return
			}
			for _, x := range request.inodes[:request.count] {
				if kind := x.mode & unix.S_IFMT; (kind == unix.S_IFREG || kind == unix.S_IFDIR) && !yield(x, nil) {
					return
				}
			}
		}
	}
}

// withInode calls use with a path of the inode. It does nothing if the inode has been deleted.
func withInode(volume *os.File, x inode, use func(path string) error) error {
	const handleType = 0x81 // a 64-bit inode number and its generation
	handle := binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint64(nil, x.number), x.generation)
	// O_PATH breaks neither the leases of SMB clients nor the delegations of NFS clients.
	fd, err := unix.OpenByHandleAt(int(volume.Fd()), unix.NewFileHandle(handleType, handle), unix.O_PATH|unix.O_CLOEXEC)
	if err == nil {
		err = errors.Join(use(fmt.Sprint("/proc/self/fd/", fd)), unix.Close(fd))
	}
	if err == nil || errors.Is(err, unix.ESTALE) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("inode %d: %w", x.number, err)
}

const accessACLAttribute, defaultACLAttribute = "system.posix_acl_access", "system.posix_acl_default"

// readPermissions returns the owner and the ACLs of a file.
func readPermissions(path string) (f nasacl.File, err error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return f, os.NewSyscallError("stat", err)
	}
	f = nasacl.File{UID: st.Uid, GID: st.Gid, IsDir: st.Mode&unix.S_IFMT == unix.S_IFDIR, Access: nasacl.FromMode(st.Mode)}
	access, err := readACL(path, accessACLAttribute)
	if access != nil {
		f.Access = *access
	}
	if err == nil && f.IsDir {
		f.Default, err = readACL(path, defaultACLAttribute)
	}
	return f, err
}

func readACL(path, attribute string) (*nasacl.ACL, error) {
	value, err := optionalAttribute(path, attribute)
	if value == nil {
		return nil, err
	}
	acl, err := nasacl.Decode(value)
	return &acl, err
}

// errChanged is the error for a file whose permissions a client has changed since they were read.
var errChanged = errors.New("a client keeps changing the permissions")

// writePermissions changes the permissions of a file from old to now. Each write waits for the log of XFS,
// so it first checks that it would not undo the change of a client. Linux cannot do both in one call.
func writePermissions(path string, old, now nasacl.File) error {
	write := func(unchanged func(nasacl.File) bool, change func() error) error {
		f, err := readPermissions(path)
		if err != nil {
			return err
		}
		if !unchanged(f) {
			return errChanged
		}
		return change()
	}
	if !now.Access.Equal(&old.Access) {
		if err := write(old.Equal, func() error { return unix.Setxattr(path, accessACLAttribute, now.Access.Encode(), 0) }); err != nil {
			return fmt.Errorf("set the ACL: %w", err)
		}
	}
	if now.Default != nil && !now.Default.Equal(old.Default) {
		err := write(func(f nasacl.File) bool { return f.Default.Equal(old.Default) },
			func() error { return unix.Setxattr(path, defaultACLAttribute, now.Default.Encode(), 0) })
		if err != nil {
			return fmt.Errorf("set the default ACL: %w", err)
		}
	}
	if now.UID == old.UID {
		return nil
	}
	return write(func(f nasacl.File) bool { return f.UID == old.UID }, func() error { return setOwner(path, now.UID) })
}

func setOwner(path string, uid uint32) error {
	info, err := os.Stat(path)
	if err == nil {
		err = os.Chown(path, int(uid), -1)
	}
	if err == nil && info.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0 { // chown clears these bits
		err = os.Chmod(path, info.Mode())
	}
	return err
}

// errNoSpace is the error for an ACL that must not grow.
var errNoSpace = errors.New("the filesystem is full; delete files or resize the volume")

// applyPolicy gives a file the permissions that a policy requires, and returns the old and the new ones.
// If full is set, it refuses to enlarge an ACL, because XFS would ignore the quotas for that, and take the
// space that the server needs for its own state.
func applyPolicy(path string, p nasacl.Policy, full bool) (old, now nasacl.File, err error) {
	const attempts = 5 // a copy sets the owner, the mode and both ACLs
	for range attempts {
		if old, now, err = tryPolicy(path, p, full); !errors.Is(err, errChanged) {
			break
		}
	}
	return old, now, err
}

func tryPolicy(path string, p nasacl.Policy, full bool) (old, now nasacl.File, err error) {
	if p.Adopt { // a user has chosen a Windows ACL, even if a scan has since replaced it with an equal POSIX ACL
		windowsACL, err := optionalAttribute(path, windowsACLAttribute)
		if err != nil {
			return old, old, err
		}
		p.Adopt = windowsACL == nil
	}
	if old, err = readPermissions(path); err != nil {
		return old, old, err
	}
	if now = p.Apply(old); now.Equal(old) {
		return old, now, nil
	}
	if full && aclSize(now) > aclSize(old) {
		return old, old, errNoSpace
	}
	return old, now, writeKeepingWindowsACL(path, old, now)
}

func aclSize(f nasacl.File) int {
	size := len(f.Access.Encode())
	if f.Default != nil {
		size += len(f.Default.Encode())
	}
	return size
}
