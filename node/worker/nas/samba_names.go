package nas

import (
	"cmp"
	"errors"
	"fmt"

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
func (a *accessState) legacyShares(c *nasconf.Catalog) (names []string, err error) {
	for _, share := range nasconf.Sorted(c.Shares) {
		record := a.records[share.Name]
		kind, failed := namesOf(shareDir(share.Name), record.Names)
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("share %s: record how it stores names: %w", share.Name, failed))
		} else {
			record.Names = kind
			a.records[share.Name] = record
		}
		if failed != nil || kind != nativeNames {
			names = append(names, share.Name)
		}
	}
	return names, err
}

// namesOf returns the namesAttribute of a directory. If that is missing, it sets it to recorded, or to
// the value for a directory that it sees for the first time.
func namesOf(dir, recorded string) (string, error) {
	if value, err := optionalAttribute(dir, namesAttribute); value != nil || err != nil {
		return string(value), err
	}
	kind := cmp.Or(recorded, nativeNames)
	if recorded == "" && hasFiles(dir) {
		kind = legacyNames
	}
	return kind, unix.Lsetxattr(dir, namesAttribute, []byte(kind), 0)
}
