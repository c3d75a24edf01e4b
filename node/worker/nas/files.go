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
	const rpcbindUser = "_rpc:*:1073741824:65534::/run/rpcbind:/bin/false\n" // no user can have this ID
	// The owners are recorded first, so that no snapshot has a file of an account that is not recorded.
	err := errors.Join(s.owners.store(), nashost.Replace("/etc/passwd", []byte(s.config.Passwd()+rpcbindUser+nasconf.CheckPasswd), 0o644),
		nashost.Replace("/etc/group", []byte(s.config.GroupFile()), 0o644), s.limitUsers())
	for _, share := range nasconf.Sorted(s.config.Shares) {
		if failed := s.prepareShare(ctx, share); failed != nil {
			err = errors.Join(err, fmt.Errorf("share %s: %w", share.Name, failed))
		}
	}
	return errors.Join(err, s.limitShares(), s.bindSnapshots())
}

// prepareShare creates the directory of a share, and sets its permissions.
func (s *server) prepareShare(ctx context.Context, share nasconf.Share) error {
	dir := filepath.Join(nasconf.SharesDir, share.Name)
	if err := refuseLinks(dir, snapshotsOf(share.Name)); err != nil {
		delete(s.projects, share.Name) // the share is no longer served
		return err
	}
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(snapshotsOf(share.Name), 0o755)); err != nil {
		return err
	}
	project, err := s.ensureProject(dir)
	if err != nil {
		return err
	}
	s.projects[share.Name] = project
	// A snapshot has the permissions of its time, so the directory above it enforces the present ones.
	return errors.Join(setACL(ctx, dir, s.config.ACL(share)), setACL(ctx, snapshotsOf(share.Name), s.config.SnapshotsACL(share)))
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
	if err := runTool(ctx, "setfacl", "--set", acl, dir); err != nil {
		return err
	}
	return os.NewSyscallError("setxattr", unix.Setxattr(dir, aclAttribute, []byte(acl), 0))
}
