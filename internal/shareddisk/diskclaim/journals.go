package diskclaim

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// A kernel reads the list of journals only when it mounts a filesystem, and does not show their number. The mount
// helper therefore records it. The argument mount is the filesystem's directory in /sys/fs/gfs2, whose inode number
// distinguishes this mount from earlier ones.

func journalsFile(runDir, mount string) string {
	return filepath.Join(runDir, "gfs2-journals", filepath.Base(mount))
}

// RecordJournals records the number of journals that a filesystem had when it was mounted.
func RecordJournals(runDir, mount string, journals int) error {
	var st unix.Stat_t
	if err := unix.Stat(mount, &st); err != nil {
		return fmt.Errorf("stat %s: %w", mount, err)
	}
	path := journalsFile(runDir, mount)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(path, fmt.Appendln(nil, st.Ino, journals), 0o600)
}

// KnownJournals returns the number that RecordJournals has recorded for the present mount, or 0.
func KnownJournals(runDir, mount string) (journals int) {
	b, _ := os.ReadFile(journalsFile(runDir, mount)) // a mount that has bypassed the helper has no record
	var inode uint64
	var st unix.Stat_t
	if _, err := fmt.Sscan(string(b), &inode, &journals); err != nil || unix.Stat(mount, &st) != nil || st.Ino != inode {
		return 0
	}
	return journals
}

// UsedJournals returns the number of journals up to and including the one that a mount uses, or 0 if it uses none.
func UsedJournals(mount string) int {
	var id int
	if _, err := fmt.Sscan(attribute(mount, "lock_module/jid"), &id); err != nil || strings.HasSuffix(attribute(mount, "fsname"), ".s") {
		return 0
	}
	return max(id+1, 0)
}
