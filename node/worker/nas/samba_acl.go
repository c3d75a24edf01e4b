package nas

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
)

// Samba stores a Windows ACL together with a hash of the file's owner, mode and POSIX ACLs. If those
// change, Samba presents the POSIX ACL instead, in which "read and add files" is full control.

const (
	windowsACLAttribute = "security.NTACL"
	// maxAttribute is the size limit of an extended attribute in Linux.
	maxAttribute = 64 << 10
)

// The layout of version 4 of windowsACLAttribute (xattr_NTACL in Samba's xattr.idl).
const (
	windowsACLVersion = "\x04\x00\x04\x00"
	hashKind          = "posix_acl\x00"
	hashKindOffset    = 78
	hashOffset        = 96
	daclPointerOffset = 176
)

// serverSID is the prefix of the SIDs of users, which stored ACLs contain. It must be the same in all
// releases. Samba would choose a random one for each name of the server, so a volume that is served at
// another address would lock the owners out of their files.
const serverSID = "S-1-5-21-1114402659-1802006389-1936019827"

// ensureServerSID gives Samba the serverSID. It writes to the volume only if Samba has another SID.
func ensureServerSID(ctx context.Context) error {
	if current, err := output(ctx, "net", "getlocalsid"); err == nil && bytes.Contains(current, []byte(serverSID)) {
		return nil
	}
	return runTool(ctx, "net", "setlocalsid", serverSID)
}

// windowsACLApplies reports whether a file has a Windows ACL that no chmod, chown or setfacl has outdated.
func windowsACLApplies(path string) bool {
	stored, err := currentWindowsACL(path)
	return err == nil && stored != nil
}

// writeKeepingWindowsACL is writePermissions for a file that may have a Windows ACL. If that ACL forbids
// more than a POSIX ACL can, it still applies afterward, and an SMB client needs the rights of both. Any
// other Windows ACL becomes outdated, so that new files inherit the changed POSIX ACL. The directory of a
// share always keeps its Windows ACL, which shows that a client has set it.
func writeKeepingWindowsACL(path string, old, now nasacl.File) error {
	stored, err := prepareWindowsACL(path, old, now)
	if err != nil {
		return err
	}
	err = writePermissions(path, old, now)
	if stored == nil || errors.Is(err, errChanged) { // the client's change outdates or replaces the Windows ACL
		return err
	}
	if current, readErr := optionalAttribute(path, windowsACLAttribute); !bytes.Equal(current, stored) {
		return errors.Join(err, readErr)
	}
	actual, readErr := readRawPermissions(path) // a write may have failed
	if readErr != nil {
		return errors.Join(err, readErr)
	}
	return errors.Join(err, storeHash(path, stored, actual))
}

// prepareWindowsACL gives a Windows ACL that must be kept the hash of the file's next permissions, and
// returns that ACL, or nil. The hash is written first, because a quota can refuse only that write, and
// because the scan after a crash repeats only the write of the permissions.
func prepareWindowsACL(path string, old, now nasacl.File) ([]byte, error) {
	stored, err := currentWindowsACL(path)
	if stored == nil {
		return nil, err
	}
	if ofShare, err := optionalAttribute(path, namesAttribute); err != nil || ofShare == nil && fitsPOSIX(stored) {
		return nil, err
	}
	next, err := readRawPermissions(path)
	if err != nil {
		return nil, err
	}
	next.uid = now.UID
	if a := &now.Access; !a.Equal(&old.Access) {
		next.access, next.mode = a.Encode(), next.mode&^0o777|uint32(a.Owner<<6|a.Mask<<3|a.Other)
	}
	if now.Default != nil && !now.Default.Equal(old.Default) {
		next.inherited = now.Default.Encode()
	}
	return stored, storeHash(path, stored, next)
}

// storeHash puts the hash of permissions into stored, and writes it to the file if it has changed.
func storeHash(path string, stored []byte, permissions rawPermissions) error {
	hash := permissions.hash()
	if bytes.HasPrefix(stored[hashOffset:], hash) {
		return nil
	}
	copy(stored[hashOffset:], hash)
	switch err := unix.Setxattr(path, windowsACLAttribute, stored, 0); {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("keep the Windows ACL: %w; raise the quota of the share or of the file's owner, or delete files", err)
	case err != nil:
		return fmt.Errorf("keep the Windows ACL: %w", err)
	}
	return nil
}

// fitsPOSIX reports whether the POSIX ACL that Samba derives from a stored Windows ACL gives no
// further rights (MS-DTYP 2.4.3 to 2.4.6).
func fitsPOSIX(stored []byte) bool {
	const (
		allow, bothKinds, noPropagate = 0, 0x3, 0x4 // an entry's type, and its flags for inheritance
		readData, anyRead, anyWrite   = 0x1, 0x89, 0x156
		changePermissions             = 0x40000
	)
	number := func(offset int) int { // 0 beyond the end
		var b [4]byte
		copy(b[:], stored[min(offset, len(stored)):])
		return int(binary.LittleEndian.Uint32(b[:]))
	}
	acl := number(daclPointerOffset)
	for i, entry := 0, acl+8; acl != 0 && i < number(acl+4)&0xffff; i++ {
		header, rights := number(entry), number(entry+4)
		kind, inheritance := header&0xff, header>>8&(bothKinds|noPropagate)
		whole := rights&changePermissions != 0 || rights&anyWrite == 0 && (rights&readData != 0 || rights&anyRead == 0)
		if kind != allow || inheritance != 0 && inheritance != bothKinds || !whole {
			return false
		}
		entry += header >> 16
	}
	return true
}

// currentWindowsACL returns the windowsACLAttribute of a file, or nil if it is missing or outdated.
func currentWindowsACL(path string) ([]byte, error) {
	stored, err := optionalAttribute(path, windowsACLAttribute)
	if len(stored) < hashOffset+sha256.Size || !bytes.HasPrefix(stored, []byte(windowsACLVersion)) ||
		!bytes.HasPrefix(stored[hashKindOffset:], []byte(hashKind)) {
		return nil, err
	}
	permissions, err := readRawPermissions(path)
	if err != nil || !bytes.HasPrefix(stored[hashOffset:], permissions.hash()) {
		return nil, err
	}
	return stored, nil
}

// optionalAttribute returns an extended attribute, or nil if the file does not have it.
func optionalAttribute(path, name string) ([]byte, error) {
	for size := 1 << 10; ; size = maxAttribute {
		value := make([]byte, size)
		switch n, err := unix.Getxattr(path, name, value); {
		case err == nil:
			return value[:n], nil
		case errors.Is(err, unix.ENODATA):
			return nil, nil
		case !errors.Is(err, unix.ERANGE) || size == maxAttribute:
			return nil, os.NewSyscallError("getxattr", err)
		}
	}
}

// rawPermissions is what Samba hashes. access and inherited are the attributes of the POSIX ACLs, or nil.
type rawPermissions struct {
	uid, gid, mode    uint32
	access, inherited []byte
}

func readRawPermissions(path string) (p rawPermissions, err error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return p, os.NewSyscallError("stat", err)
	}
	p = rawPermissions{uid: st.Uid, gid: st.Gid, mode: st.Mode}
	if p.access, err = optionalAttribute(path, accessACLAttribute); err == nil && p.isDir() {
		p.inherited, err = optionalAttribute(path, defaultACLAttribute)
	}
	return p, err
}

func (p rawPermissions) isDir() bool { return p.mode&unix.S_IFMT == unix.S_IFDIR }

// hash returns the hash of the file's smb_acl_wrapper (Samba's smb_acl.idl).
func (p rawPermissions) hash() []byte {
	const accessPointer, defaultPointer = 0x20000, 0x20004
	b := ndr(nil).put(4, accessPointer).put(4, 0)
	if p.isDir() {
		b = b[:4].put(4, defaultPointer)
	}
	b = b.put(8, p.uid).put(8, p.gid).put(4, p.mode)
	access := sambaEntries(p.access)
	if access == nil {
		access = []sambaEntry{{tag: sambaOwner, rights: p.mode >> 6 & 7}, {tag: sambaOwningGroup, rights: p.mode >> 3 & 7},
			{tag: sambaOther, rights: p.mode & 7}}
	}
	b = b.putACL(access)
	if p.isDir() {
		b = b.putACL(sambaEntries(p.inherited))
	}
	hash := sha256.Sum256(b)
	return hash[:]
}

// Samba's tags for the entries of a POSIX ACL.
const (
	sambaUser = iota + 1
	sambaOwner
	sambaGroup
	sambaOwningGroup
	sambaOther
	sambaMask
)

// sambaTags has Samba's tag for each tag of the kernel.
var sambaTags = map[uint16]uint32{0x01: sambaOwner, 0x02: sambaUser, 0x04: sambaOwningGroup, 0x08: sambaGroup,
	0x10: sambaMask, 0x20: sambaOther}

// sambaEntry is an entry of a POSIX ACL with Samba's tag.
type sambaEntry struct{ tag, id, rights uint32 }

// sambaEntries returns the entries of the POSIX ACL in an extended attribute.
func sambaEntries(value []byte) (entries []sambaEntry) {
	const header, size = 4, 8
	for le, i := binary.LittleEndian, header; i+size <= len(value); i += size {
		entries = append(entries, sambaEntry{tag: sambaTags[le.Uint16(value[i:])], rights: uint32(le.Uint16(value[i+2:])),
			id: le.Uint32(value[i+4:])})
	}
	return entries
}

// ndr is data in the Network Data Representation of DCE RPC.
type ndr []byte

func (b ndr) align(size int) ndr { return append(b, make([]byte, -len(b)&(size-1))...) }

// put appends an integer of size bytes.
func (b ndr) put(size int, value uint32) ndr {
	return append(b.align(size), binary.LittleEndian.AppendUint64(nil, uint64(value))[:size]...)
}

func (b ndr) putACL(entries []sambaEntry) ndr {
	count := uint32(len(entries))
	b = b.put(4, count).align(8).put(4, count).put(4, 0)
	for _, e := range entries {
		b = b.align(8).put(2, e.tag).put(2, e.tag) // the second selects the member of a union
		if e.tag == sambaUser || e.tag == sambaGroup {
			b = b.put(8, e.id)
		}
		b = b.put(4, e.rights)
	}
	return b
}
