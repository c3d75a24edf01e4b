package nas

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// noticesOf returns how the real access to a share differs from its settings.
func (s *server) noticesOf(share nasconf.Share, state scanState, topErr error) (notices []string) {
	if !s.config.WholeTree || s.projects[share.Name] == 0 {
		return nil
	}
	add := func(format string, args ...any) { notices = append(notices, fmt.Sprintf(format, args...)) }
	restricted, confines := len(share.Allow) > 0, s.access.policies[share.Name].Confines()
	onNode := filepath.Join(s.Directory, filepath.Base(nasconf.SharesDir), share.Name)
	if other := s.access.sameProject[share.Name]; other != "" {
		add("the permissions below its top directory are not updated, because share %s has the same XFS project; for one of "+
			"the two shares, run %s on the service's node, and then %s", other,
			advice.Shell("xfs_quota -x -c %s %s", fmt.Sprint("project -s -p ", onNode, " ", adoptedProject(shareDir(share.Name))), s.Directory),
			advice.Run("service restart %s", share.Service))
	}
	if s.access.unconverted[share.Name] {
		add("over NFS, the allow list guards only the top directory; give each NFS user an account with the allowed groups, and then run %s",
			advice.Run("share edit %s --convert", share.Name))
	}
	if confines {
		notices = append(notices, s.unknownCallerNotices(share)...)
	}
	if s.access.jobs[share.Name] == nil {
		if other := s.config.SameGroups(share); restricted && other != "" {
			add("its allow list guards only its top directory, because its name gives it the hidden groups of share %s; "+
				"move the files to a share with another name", other)
		}
		return notices
	}
	if err := errors.Join(topErr, state.lastErr); err != nil {
		add("the permissions of a file cannot be updated, so it may give more access than the share: %s",
			strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	if restricted && s.hasCustomTop(share.Name) {
		// Any right of others ends a custom ACL, and this one is useless by itself.
		add("the top directory has a custom ACL, which may exclude allowed users; to have the server reset it, run %s on the service's node",
			advice.Shell("chmod o=w %s", onNode))
	}
	notices = append(notices, gapNotices(share, onNode, state.gaps)...)
	delete(state.suspended, nasconf.GuestID)
	for _, u := range s.config.Users {
		delete(state.suspended, u.UID)
	}
	maps.DeleteFunc(state.suspended, func(uid uint32, _ bool) bool { // the files may have a new owner since the scan
		_, ownsFiles := s.userQuotas[nasconf.SuspendedID(uid)]
		return s.userQuotas != nil && !ownsFiles
	})
	if len(state.suspended) > 0 {
		add("these user IDs own files, but have no account and so no access: %s", listIDs(slices.Sorted(maps.Keys(state.suspended))))
	}
	if confines && s.access.sameProject[share.Name] == "" {
		add("over NFS, a file can give more access than the allow list for about %v after it gets a new owner or ACL, "+
			"and to a user whose client sends a group of that file as the primary group", state.delay())
	}
	return notices
}

// unknownCallerNotices returns the notice about NFS users without an account, if the share allows a group.
func (s *server) unknownCallerNotices(share nasconf.Share) []string {
	groups := share.AllowedGroups()
	if len(groups) == 0 {
		return nil
	}
	ids := s.groups.unknownCallers()
	if len(ids) == 0 {
		return nil
	}
	group := "GROUP" // the server does not know the caller's primary group
	if len(groups) == 1 {
		group = groups[0]
	}
	return []string{fmt.Sprintf("these user IDs have used the service over NFS without an account, and their primary group "+
		"does not count for the allow list of a converted or new share: %s; to admit one, run %s", listIDs(ids),
		advice.Run("share user create NAME --uid VALUE --groups %s --no-password", group))}
}

// listIDs lists the first IDs, and counts the others.
func listIDs(ids []uint32) string {
	const shown = 10
	text := strings.Trim(fmt.Sprint(ids[:min(shown, len(ids))]), "[]")
	if len(ids) > shown {
		text += fmt.Sprintf(" and %d more", len(ids)-shown)
	}
	return text
}
