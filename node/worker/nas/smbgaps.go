package nas

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Some ACLs restrict an allowed user less over SMB than they appear to. This file finds and reports them.

// smbGap is a way in which SMB gives more access to a file than its ACL shows.
type smbGap int

const (
	noGap smbGap = iota
	// readersAdmitted is an ACL that admits the writers' group but not the readers' group. Samba gives the
	// former to every connection (nasconf.Share.SMBGroup).
	readersAdmitted
	// writerInControl is a POSIX ACL that restricts one writer. Samba adds the rights of the writers' group
	// to those of the user, and they include the right to change the ACL.
	writerInControl
)

// maxGaps limits scanState.gaps.
const maxGaps = 1000

// gapFinder has the users of a share whom an smbGap can concern. The zero value finds nothing.
type gapFinder struct {
	readersGID, writersGID uint32
	hasReaders             bool
	writers                map[uint32]bool // by user ID
}

func newGapFinder(c *nasconf.Catalog, share nasconf.Share) gapFinder {
	if !share.SMB || len(share.Allow) == 0 {
		return gapFinder{}
	}
	g := gapFinder{readersGID: share.ReadersGID(), writersGID: share.WritersGID(), hasReaders: share.Guest == nasconf.ReadOnly,
		writers: map[uint32]bool{}}
	for name, u := range c.Users {
		switch access := c.Access(share, name); {
		case access == nasconf.ReadOnly:
			g.hasReaders = true
		case access == nasconf.ReadWrite && len(share.NFS) > 0: // only an NFS client can set a POSIX ACL
			g.writers[u.UID] = true
		}
	}
	return g
}

func (g gapFinder) isActive() bool { return g.hasReaders || len(g.writers) > 0 }

func (g gapFinder) equal(other gapFinder) bool {
	return g.hasReaders == other.hasReaders && maps.Equal(g.writers, other.writers)
}

// find returns the gap of the file at path, which has the permissions f. Samba enforces the entries of a
// Windows ACL that deny, although they look like a gap in the POSIX ACL.
func (g gapFinder) find(path string, f nasacl.File) smbGap {
	a := &f.Access
	writers := a.Groups[g.writersGID] & a.Mask
	if f.GID == g.writersGID {
		writers |= a.Group & a.Mask
	}
	readers, named := a.Groups[g.readersGID]
	if _, hidesOthers := a.Groups[nasconf.CallersGID]; !named && !hidesOthers {
		readers = a.Other
	}
	if g.hasReaders && writers&^readers&nasacl.Read != 0 && (!named || !windowsACLApplies(path)) {
		return readersAdmitted
	}
	for uid, rights := range a.Users {
		if g.writers[uid] && uid != f.UID && writers&^rights&nasacl.Write != 0 && !windowsACLApplies(path) {
			return writerInControl
		}
	}
	return noGap
}

// gapNotices returns a notice for each kind of gap in the share whose directory on the node is dir.
func gapNotices(share nasconf.Share, dir string, gaps map[inodeID]smbGap) (notices []string) {
	inodes := map[smbGap][]uint64{}
	for id, gap := range gaps {
		inodes[gap] = append(inodes[gap], id.number)
	}
	add := func(gap smbGap, text string) {
		if found := inodes[gap]; len(found) > 0 {
			notices = append(notices, fmt.Sprintf("%s (%d found); to see the first, run %s on the service's node", text, len(found),
				advice.Shell("find %s -inum %s", dir, fmt.Sprint(slices.Min(found)))))
		}
	}
	add(readersAdmitted, "over SMB, the ACL entry "+share.SMBGroup()+" also admits the users with ro, so replace it with "+
		"users or groups on the files that must exclude them")
	add(writerInControl, "over SMB, a writer whom setfacl has restricted can replace that ACL, so use a Windows ACL that denies "+
		"on those files")
	return notices
}
