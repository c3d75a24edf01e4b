package nas

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/nashost"
)

// applyFiles applies the part of the configuration that both protocols use.
func (s *server) applyFiles(ctx context.Context) error {
	const rpcbindUser = "_rpc:*:1:65534::/run/rpcbind:/bin/false\n"
	err := errors.Join(nashost.Replace("/etc/passwd", []byte(s.config.Passwd()+rpcbindUser), 0o644),
		nashost.Replace("/etc/group", []byte(s.config.GroupFile()), 0o644), s.limitUsers())
	for _, share := range nasconf.Sorted(s.config.Shares) {
		if failed := s.prepareShare(ctx, share); failed != nil {
			err = errors.Join(err, fmt.Errorf("share %s: %w", share.Name, failed))
		}
	}
	return errors.Join(err, s.bindSnapshots())
}

// prepareShare creates the directory of a share, and sets its quota and permissions.
func (s *server) prepareShare(ctx context.Context, share nasconf.Share) error {
	dir := filepath.Join(nasconf.SharesDir, share.Name)
	if err := refuseLinks(dir, snapshotsOf(share.Name)); err != nil {
		delete(s.projects, share.Name) // the share is no longer served
		return err
	}
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(snapshotsOf(share.Name), 0o755)); err != nil {
		return err
	}
	project, err := ensureProject(dir)
	if err != nil {
		return err
	}
	s.projects[share.Name] = project
	// A snapshot has the permissions of its time, so the directory above it enforces the present ones.
	return errors.Join(setLimit(projectQuota, project, share.Quota), setACL(ctx, dir, s.config.ACL(share)),
		setACL(ctx, snapshotsOf(share.Name), s.config.SnapshotsACL(share)))
}

// aclAttribute records the ACL that the server has last set on a directory.
const aclAttribute = "trusted.blockhouse.acl"

// setACL sets an ACL only if the share's definition has changed, so that a failover keeps the
// changes that an administrator has made with chmod or setfacl.
func setACL(ctx context.Context, dir, acl string) error {
	last := make([]byte, len(acl))
	if n, err := unix.Getxattr(dir, aclAttribute, last); err == nil && string(last[:n]) == acl {
		return nil
	}
	if err := run(ctx, "setfacl", "--set", acl, dir); err != nil {
		return err
	}
	return os.NewSyscallError("setxattr", unix.Setxattr(dir, aclAttribute, []byte(acl), 0))
}

// reserveSize is the space that is set aside for the daemons, which cannot start on a full volume.
const reserveSize = 16 << 20

// manageReserve allocates the reserve, or releases half of what is left if the volume is full.
func manageReserve() error {
	_, free, err := space()
	if err != nil {
		return err
	}
	f, err := os.OpenFile(nasconf.StateDir+"/reserve", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
	case free < reserveSize/16:
		err = f.Truncate(info.Size() / 2)
	case free > 2*reserveSize && info.Size() < reserveSize:
		err = os.NewSyscallError("fallocate", unix.Fallocate(int(f.Fd()), 0, 0, reserveSize))
	}
	return errors.Join(err, f.Close())
}

// space returns the size and the free space of the filesystem, in bytes.
func space() (size, free int64, err error) {
	var st unix.Statfs_t
	err = os.NewSyscallError("statfs", unix.Statfs(nasconf.StateDir, &st))
	return int64(st.Blocks) * st.Bsize, int64(st.Bavail) * st.Bsize, err
}
