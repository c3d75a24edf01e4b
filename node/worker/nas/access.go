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

	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/internal/nasacl"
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
	snapshots       map[string]*oldVolume // by mount point
	scanner         scanner
}

// shareJob is a scanJob, and the record that its completion justifies.
type shareJob struct {
	*scanJob
	digest, adoptionID string
}

func shareDir(name string) string { return filepath.Join(nasconf.SharesDir, name) }

// usesGroups reports whether a share's files get the hidden groups, instead of the ACL of release 0.3.0.
func (s *server) usesGroups(share nasconf.Share) bool {
	return s.config.WholeTree && s.config.SameGroups(share) == ""
}

// applyAccess sets the permissions of a share's directories, and prepares the scan of its files.
func (s *server) applyAccess(ctx context.Context, share nasconf.Share) error {
	a, dir := &s.access, shareDir(share.Name)
	record, policy := a.records[share.Name], a.policies[share.Name]
	if !s.usesGroups(share) {
		a.records[share.Name] = shareRecord{FreshID: record.FreshID, AdoptionID: record.AdoptionID}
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
	digest, job := policy.Digest(), a.jobs[share.Name]
	if job == nil || job.digest != digest || job.adoptionID != share.AdoptionID {
		policy.Legacy, policy.Adopt = record.Legacy, adopting(share, record)
		if record.Applied != digest || policy.Adopt {
			record.Applied = "" // a return to the earlier policy must repeat its scan
		}
		a.jobs[share.Name] = &shareJob{digest: digest, adoptionID: share.AdoptionID, scanJob: &scanJob{project: s.projects[share.Name],
			top: top.Ino, policy: policy, state: scanState{done: record.Applied != "", suspended: map[uint32]bool{}}}}
	}
	record.CustomTop = record.CustomTop && !adopting(share, record)
	a.records[share.Name] = record
	versions, err := readPermissions(snapshotsOf(share.Name))
	if err == nil {
		acl := policy.Versions()
		err = writePermissions(snapshotsOf(share.Name), versions, nasacl.File{Access: acl, Default: &acl})
	}
	return errors.Join(err, s.keepTop(share, false))
}

// adopting reports whether an adoption of the share's files has been requested and is not complete.
func adopting(share nasconf.Share, record shareRecord) bool {
	return share.AdoptionID != "" && share.AdoptionID != record.AdoptionID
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
	legacy, closed := nasacl.ParseLegacy(string(note)), policy.IsClosedTop(top)
	switch {
	case len(share.Allow) == 0 && !closed: // the files stay as they are
		if err := setLegacyACL(ctx, dir, s.config.ACL(share)); err != nil {
			return err
		}
		record.Applied = policy.Digest()
	case !hasFiles(dir):
		record.Applied = policy.Digest()
	case note != nil && legacy.Other == 0:
		record.Legacy, record.CustomTop = string(note), !closed && top.Access.Other == 0 && !top.Access.Equal(&legacy)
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
	open := len(share.Allow) == 0
	if polling && !open && !s.hasCustomTop(share.Name) {
		time.Sleep(windowsACLDelay)
	}
	switch {
	case adopting(share, record), open && policy.IsClosedTop(old), !open && !s.hasCustomTop(share.Name):
		return writePermissions(dir, old, policy.Top(old))
	case open && record.Applied != "":
		return nil
	}
	policy.Legacy = record.Legacy
	_, _, err = applyPolicy(dir, policy)
	return err
}

// startScans passes the jobs of the shares that are served to the scanner.
func (s *server) startScans() {
	maps.DeleteFunc(s.access.jobs, func(name string, _ *shareJob) bool {
		_, served := s.config.Shares[name]
		return !served || s.projects[name] == 0
	})
	var jobs []*scanJob
	for _, j := range nasconf.Sorted(s.access.jobs) {
		jobs = append(jobs, j.scanJob)
	}
	s.access.scanner.set(jobs)
}

// pollAccess repairs the top directories, records the completed scans, and updates the status.
func (s *server) pollAccess() error {
	files := &nasconf.FileStatus{WholeTree: s.config.WholeTree, Pending: map[string]string{}, Notices: map[string][]string{},
		Unserved: s.unserved()}
	for name, share := range s.config.Shares {
		job := s.access.jobs[name]
		if job == nil {
			if s.config.WholeTree && s.projects[name] != 0 && len(share.Allow) > 0 && !s.usesGroups(share) {
				files.Notices[name] = []string{"its allow list guards only its top directory, because its name gives it the hidden groups of share " +
					s.config.SameGroups(share) + "; move the files to a share with another name"}
			}
			continue
		}
		topErr, state, record := s.keepTop(share, true), job.progress(), s.access.records[name]
		switch {
		case state.done:
			record.Applied, record.AdoptionID, record.Legacy = job.digest, job.adoptionID, ""
			s.access.records[name] = record
		case adopting(share, record):
			files.Pending[name] = fmt.Sprintf("the files are being adopted (%d checked)", state.checked)
		default:
			files.Pending[name] = fmt.Sprintf("the permissions of the files are being updated (%d checked); until then, "+
				"a file may keep its earlier access over NFS", state.checked)
		}
		if notices := s.noticesOf(share, state, topErr); len(notices) > 0 {
			files.Notices[name] = notices
		}
	}
	s.status.Files = files
	return s.access.store()
}

// noticesOf returns how the real access to a share differs from its settings.
func (s *server) noticesOf(share nasconf.Share, state scanState, topErr error) (notices []string) {
	if err := errors.Join(topErr, state.lastErr); err != nil {
		notices = append(notices, "the permissions of a file cannot be updated, so it may give more access than the share: "+
			strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	if len(share.Allow) > 0 && s.hasCustomTop(share.Name) {
		notices = append(notices, "the top directory has a custom ACL, which may exclude allowed users; to reset it, run "+
			advice.Run("share adopt %s", share.Name))
	}
	delete(state.suspended, nasconf.GuestID)
	for _, u := range s.config.Users {
		delete(state.suspended, u.UID)
	}
	if ids := slices.Sorted(maps.Keys(state.suspended)); len(ids) > 0 {
		const shown = 10
		notices = append(notices, fmt.Sprintf("%d user IDs own files, but have no account and so no access: %s",
			len(ids), strings.Trim(fmt.Sprint(ids[:min(shown, len(ids))]), "[]")))
	}
	return notices
}
