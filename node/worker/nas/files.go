package nas

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

// applyFiles applies the part of the configuration that both protocols use.
func (s *server) applyFiles(ctx context.Context) error {
	rpcbindUser := distro.Local().Layout().RPCBindUser + ":*:1073741824:65534::/run/rpcbind:/bin/false\n" // no user can have this ID
	// The owners are recorded first, so that no snapshot has a file of an account that is not recorded.
	err := errors.Join(s.owners.store(), nashost.Replace("/etc/passwd", []byte(s.config.Passwd()+rpcbindUser+nasconf.CheckPasswd), 0o644),
		nashost.Replace("/etc/group", []byte(s.config.GroupFile()), 0o644), s.limitUsers(), s.groups.set(&s.config.Catalog))
	err = errors.Join(err, s.applyShares(ctx))
	if s.ClientGroups && len(s.config.Shares) > 0 {
		err = errors.Join(err, s.config.CheckClientGroups(nasconf.Sorted(s.config.Shares)[0].Service))
	}
	s.forgetSnapshots()
	return errors.Join(err, s.limitShares(), s.bindSnapshots())
}

// applyShares creates the directories of the shares, sets their permissions, and starts the scans.
func (s *server) applyShares(ctx context.Context) (err error) {
	succeeds := func(share nasconf.Share, failed error) bool {
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("share %s: %w", share.Name, failed))
		}
		return failed == nil
	}
	s.access.policies, s.access.unconverted = map[string]nasacl.Policy{}, map[string]bool{}
	if s.access.jobs == nil {
		s.access.jobs = map[string]*shareJob{}
	}
	var prepared []nasconf.Share
	for _, share := range nasconf.Sorted(s.config.Shares) {
		s.access.policies[share.Name] = nasacl.NewPolicy(&s.config.Catalog, share)
		if succeeds(share, s.prepareShare(share)) {
			prepared = append(prepared, share)
		}
	}
	s.findSameProjects()
	for _, share := range prepared {
		succeeds(share, s.applyAccess(ctx, share))
	}
	err = errors.Join(err, s.access.store())
	s.startScans()
	return err
}

// prepareShare creates the directory of a share, and finds its XFS project.
func (s *server) prepareShare(share nasconf.Share) error {
	dir := shareDir(share.Name)
	err := refuseLinks(dir, snapshotsOf(share.Name))
	if err == nil {
		err = s.access.claim(share, dir)
	}
	if err != nil {
		delete(s.projects, share.Name) // the share is no longer served
		return err
	}
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(snapshotsOf(share.Name), 0o755)); err != nil {
		return err
	}
	project, err := s.ensureProject(dir)
	if err == nil {
		s.projects[share.Name] = project
	}
	return err
}

// findSameProjects finds the shares whose files a scan cannot tell apart. That happens if an
// administrator moves a directory out of a share, and creates a share for it.
func (s *server) findSameProjects() {
	s.access.sameProject = map[string]string{}
	first := map[uint32]string{}
	for _, share := range nasconf.Sorted(s.config.Shares) {
		project := s.projects[share.Name]
		if other, ok := first[project]; ok {
			s.access.sameProject[share.Name], s.access.sameProject[other] = other, share.Name
		} else if project != 0 {
			first[project] = share.Name
		}
	}
}

// legacyACLAttribute records the ACL that setLegacyACL has last set on a directory.
const legacyACLAttribute = "trusted.blockhouse.acl"

// setLegacyACL sets an ACL as release 0.3.0 does: only if the share's definition has changed, so that
// a failover keeps the changes that an administrator has made with chmod or setfacl.
func setLegacyACL(ctx context.Context, dir, acl string) error {
	if last, err := optionalAttribute(dir, legacyACLAttribute); err != nil || string(last) == acl {
		return err
	}
	if err := runTool(ctx, "setfacl", "--set", acl, dir); err != nil {
		return err
	}
	return os.NewSyscallError("setxattr", unix.Setxattr(dir, legacyACLAttribute, []byte(acl), 0))
}
