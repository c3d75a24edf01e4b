package nas

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// namesAttribute records on a share's directory how the share stores the characters that SMB forbids
// in names. Its value never changes, because clients would see other names.
const (
	namesAttribute = "trusted.blockhouse.names"
	nativeNames    = "native" // as the characters themselves
	legacyNames    = "legacy" // as the substitutes that SMB clients send
)

// legacyShares returns the shares that had files when a server of this release first saw them. A share
// for which that cannot be recorded is among them, because Samba then changes no name that it stores.
func legacyShares(c *nasconf.Catalog) (names []string, err error) {
	for _, share := range nasconf.Sorted(c.Shares) {
		kind, failed := namesOf(filepath.Join(nasconf.SharesDir, share.Name))
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("share %s: record how it stores names: %w", share.Name, failed))
		}
		if failed != nil || kind != nativeNames {
			names = append(names, share.Name)
		}
	}
	return names, err
}

// namesOf returns the namesAttribute of a directory, and sets it if it is missing.
func namesOf(dir string) (string, error) {
	value := make([]byte, 64)
	if n, err := unix.Lgetxattr(dir, namesAttribute, value); !errors.Is(err, unix.ENODATA) {
		return string(value[:max(0, n)]), err
	}
	f, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer f.Close()
	kind := legacyNames
	if _, err := f.Readdirnames(1); errors.Is(err, io.EOF) {
		kind = nativeNames
	}
	return kind, unix.Lsetxattr(dir, namesAttribute, []byte(kind), 0)
}
