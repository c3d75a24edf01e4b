package nas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// This file keeps the grants of each share in effect for all of its files.

// windowsACLDelay is how long Samba may take from setting a POSIX ACL to storing the Windows ACL.
const windowsACLDelay = 100 * time.Millisecond

// accessState is the server's state of the shares' permissions. Only the main loop uses it.
type accessState struct {
	records, stored map[string]shareRecord // stored is the content of recordsFile
	policies        map[string]nasacl.Policy
	jobs            map[string]*shareJob
	unconverted     map[string]bool       // the shares whose conversion waits for nasconf.Share.Convert
	sameProject     map[string]string     // for a share, another share with its XFS project
	snapshots       map[string]*oldVolume // by mount point
	scanner         scanner
	// generation is the last Config.Generation that was received. It differs from that of the server's
	// configuration after a forced promotion.
	generation string
}

// shareJob is a scanJob, and the record that its completion justifies.
type shareJob struct {
	*scanJob
	digest, adoptionID string
}

func shareDir(name string) string { return filepath.Join(nasconf.SharesDir, name) }

// usesGroups reports whether a share's files get the hidden groups, instead of the ACL of release 0.3.0.
func (s *server) usesGroups(share nasconf.Share) bool {
	needsConversion := !s.access.records[share.Name].WholeTree
	return s.config.WholeTree && s.config.SameGroups(share) == "" && (!needsConversion || s.access.sameProject[share.Name] == "")
}

// admitsPrimaryGroups reports whether a share still has an ACL of release 0.3.0 that names a group. Such
// an ACL admits NFS users without an account by their primary group, which hidden groups cannot do.
func (s *server) admitsPrimaryGroups(share nasconf.Share) (bool, error) {
	if s.access.records[share.Name].WholeTree || len(share.NFS) == 0 || len(share.AllowedGroups()) == 0 {
		return false, nil
	}
	note, err := optionalAttribute(shareDir(share.Name), legacyACLAttribute)
	return len(nasacl.ParseLegacy(string(note)).Groups) > 0, err
}

// applyAccess sets the permissions of a share's directories, and prepares the scan of its files.
func (s *server) applyAccess(ctx context.Context, share nasconf.Share) error {
	a, dir := &s.access, shareDir(share.Name)
	record, policy := a.records[share.Name], a.policies[share.Name]
	byPrimaryGroup, err := s.admitsPrimaryGroups(share)
	if err != nil {
		return err
	}
	usesGroups := s.usesGroups(share)
	a.unconverted[share.Name] = usesGroups && byPrimaryGroup && !share.Convert
	if !usesGroups || a.unconverted[share.Name] {
		a.records[share.Name] = shareRecord{FreshID: record.FreshID, Adoptions: record.Adoptions, Names: record.Names}
		delete(a.jobs, share.Name)
		// A snapshot has the permissions of its time, so the directory above it enforces the present ones.
		return errors.Join(setLegacyACL(ctx, dir, s.config.ACL(share)), setLegacyACL(ctx, snapshotsOf(share.Name), s.config.SnapshotsACL(share)))
	}
	var top unix.Stat_t
	if err := unix.Stat(dir, &top); err != nil {
		return os.NewSyscallError("stat", err)
	}
	if !record.WholeTree {
		if err := s.beginConversion(ctx, share, &record); err != nil {
			return err
		}
	}
	digest, finder, job := policy.Digest(), newGapFinder(&s.config.Catalog, share), a.jobs[share.Name]
	if job != nil && (job.project != s.projects[share.Name] || job.top != top.Ino) { // the directory has been replaced
		job, record.Applied = nil, ""
	}
	if job == nil || job.digest != digest || job.adoptionID != share.AdoptionID || !job.finder.equal(finder) {
		policy.Legacy, policy.Adopt = record.Legacy, a.adopting(share)
		if record.Applied != digest || policy.Adopt {
			record.Applied = "" // a return to the earlier policy must repeat its scan
		}
		a.jobs[share.Name] = &shareJob{digest: digest, adoptionID: share.AdoptionID, scanJob: &scanJob{project: s.projects[share.Name],
			top: top.Ino, policy: policy, finder: finder,
			state: scanState{done: record.Applied != "", suspended: map[uint32]bool{}, verified: time.Now()}}}
	}
	record.CustomTop = record.CustomTop && !a.adopting(share)
	a.records[share.Name] = record
	versions, err := readPermissions(snapshotsOf(share.Name))
	if err == nil {
		acl := policy.Versions()
		err = writePermissions(snapshotsOf(share.Name), versions, nasacl.File{Access: acl, Default: &acl})
	}
	return errors.Join(err, s.keepTop(share, false))
}

// adopting reports whether an adoption of the share's files has been requested and is not complete. The
// ID of a request begins with the generation of the data, so a rollback or a restore does not repeat it.
func (a *accessState) adopting(share nasconf.Share) bool {
	return strings.HasPrefix(share.AdoptionID, a.generation+"/") && !slices.Contains(a.records[share.Name].Adoptions, share.AdoptionID)
}

// beginConversion completes the record of a directory that is new, or was maintained as in release 0.3.0.
func (s *server) beginConversion(ctx context.Context, share nasconf.Share, record *shareRecord) error {
	dir, policy := shareDir(share.Name), s.access.policies[share.Name]
	top, err := readPermissions(dir)
	if err != nil {
		return err
	}
	note, err := optionalAttribute(dir, legacyACLAttribute)
	if err != nil {
		return err
	}
	legacy, inherited, closed := nasacl.ParseLegacy(string(note)), nasacl.ParseLegacyDefault(string(note)), policy.IsClosedTop(top)
	switch {
	case len(share.Allow) == 0 && !closed && !policy.HasForeignGroups(top): // the files stay as they are
		if err := setLegacyACL(ctx, dir, s.config.ACL(share)); err != nil {
			return err
		}
		record.Applied = policy.Digest()
	case !hasFiles(dir):
		record.Applied = policy.Digest()
	case note != nil && legacy.Other == 0:
		changed := !top.Access.Equal(&legacy) || !top.Default.Equal(&inherited)
		record.Legacy, record.CustomTop = string(note), !closed && top.Access.Other == 0 && changed
	}
	record.WholeTree = true
	return nil
}

// hasCustomTop reports whether an SMB client or an administrator has deliberately set the ACL of a share's directory.
func (s *server) hasCustomTop(name string) bool {
	return s.access.records[name].CustomTop || windowsACLApplies(shareDir(name))
}

// keepTop repairs the permissions of a share's directory, which a copy such as rsync -a replaces. The
// directory of a share without grants belongs to its users, unless the share is being opened or adopted.
func (s *server) keepTop(share nasconf.Share, polling bool) error {
	dir, record, policy := shareDir(share.Name), s.access.records[share.Name], s.access.policies[share.Name]
	if err := refuseLinks(dir); err != nil {
		return err
	}
	old, err := readPermissions(dir)
	if err != nil || policy.Top(old).Equal(old) {
		return err
	}
	if record.CustomTop && old.Access.Other != 0 { // the restriction has been lifted
		record.CustomTop = false
		s.access.records[share.Name] = record
	}
	open := len(share.Allow) == 0
	if polling && !open && !s.hasCustomTop(share.Name) {
		time.Sleep(windowsACLDelay)
	}
	switch {
	case s.access.adopting(share), open && (policy.IsClosedTop(old) || policy.HasForeignGroups(old)), !open && !s.hasCustomTop(share.Name):
		if err := writePermissions(dir, old, policy.Top(old)); !errors.Is(err, errChanged) {
			return err
		}
		return nil // the next poll examines the change
	case open && record.Applied != "":
		return nil
	}
	policy.Legacy, policy.ForTop = record.Legacy, true
	_, _, err = applyPolicy(dir, policy, false)
	return err
}

// startScans passes the jobs of the shares that are served to the scanner.
func (s *server) startScans() {
	maps.DeleteFunc(s.access.jobs, func(name string, _ *shareJob) bool {
		_, served := s.config.Shares[name]
		return !served || s.projects[name] == 0
	})
	var jobs []*scanJob
	for _, name := range slices.Sorted(maps.Keys(s.access.jobs)) {
		if s.access.sameProject[name] == "" {
			jobs = append(jobs, s.access.jobs[name].scanJob)
		}
	}
	s.access.scanner.set(jobs)
}

// pollAccess repairs the top directories, records the completed scans, and updates the status.
func (s *server) pollAccess() error {
	files := &nasconf.FileStatus{WholeTree: s.config.WholeTree, Pending: map[string]string{}, Notices: map[string][]string{},
		Unserved: s.unserved()}
	for name, share := range s.config.Shares {
		var state scanState
		var topErr error
		if job := s.access.jobs[name]; job != nil {
			topErr, state = s.keepTop(share, true), job.progress()
			switch record := s.access.records[name]; {
			case s.access.sameProject[name] != "": // no scan is running
			case state.done:
				record.finishAdoption(job.adoptionID)
				if state.lastErr == nil { // otherwise the next server must find the remaining files
					record.Applied, record.Legacy = job.digest, ""
				}
				s.access.records[name] = record
			case s.access.adopting(share):
				files.Pending[name] = fmt.Sprintf("the files are being adopted (%d checked)", state.checked)
			default:
				files.Pending[name] = fmt.Sprintf("the permissions of the files are being updated (%d checked); until then, "+
					"a file may keep its earlier access over NFS", state.checked)
			}
		}
		if notices := s.noticesOf(share, state, topErr); len(notices) > 0 {
			files.Notices[name] = notices
		}
		failing := s.access.jobs[name] == nil || s.access.sameProject[name] != "" || topErr != nil || state.lastErr != nil
		switch {
		case s.access.unconverted[name]:
			files.Unconverted = append(files.Unconverted, name)
		case failing && s.config.WholeTree && s.projects[name] != 0 && s.access.policies[name].Confines():
			files.Unenforced = append(files.Unenforced, name)
		}
	}
	slices.Sort(files.Unconverted)
	slices.Sort(files.Unenforced)
	s.status.Files = files
	return s.access.store()
}
