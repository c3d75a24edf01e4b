package nas

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"os"

	"golang.org/x/sys/unix"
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

// keepWindowsACL calls change, which changes a file's POSIX ACLs, mode or owner. If the file's Windows
// ACL forbids more than a POSIX ACL can, it still applies afterward, and an SMB client needs the rights
// of both. Any other Windows ACL becomes outdated, so that new files inherit the changed POSIX ACL. The
// directory of a share always keeps its Windows ACL, which shows that an administrator has set it.
func keepWindowsACL(path string, change func() error) error {
	stored, err := currentWindowsACL(path)
	if err != nil {
		return err
	}
	if err := change(); err != nil || stored == nil {
		return err
	}
	if ofShare, err := optionalAttribute(path, namesAttribute); err != nil || ofShare == nil && fitsPOSIX(stored) {
		return err
	}
	hash, err := permissionsHash(path)
	if err != nil {
		return err
	}
	copy(stored[hashOffset:], hash)
	return os.NewSyscallError("setxattr", unix.Setxattr(path, windowsACLAttribute, stored, 0))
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
	hash, err := permissionsHash(path)
	if err != nil || !bytes.HasPrefix(stored[hashOffset:], hash) {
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

// permissionsHash returns the hash of a file's smb_acl_wrapper (Samba's smb_acl.idl).
func permissionsHash(path string) ([]byte, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return nil, os.NewSyscallError("stat", err)
	}
	const accessPointer, defaultPointer = 0x20000, 0x20004
	isDir := st.Mode&unix.S_IFMT == unix.S_IFDIR
	b := ndr(nil).put(4, accessPointer).put(4, 0)
	if isDir {
		b = b[:4].put(4, defaultPointer)
	}
	b = b.put(8, st.Uid).put(8, st.Gid).put(4, st.Mode)
	access, err := sambaEntries(path, "system.posix_acl_access")
	if access == nil {
		access = []sambaEntry{{tag: sambaOwner, rights: st.Mode >> 6 & 7}, {tag: sambaOwningGroup, rights: st.Mode >> 3 & 7},
			{tag: sambaOther, rights: st.Mode & 7}}
	}
	b = b.putACL(access)
	if isDir && err == nil {
		var inherited []sambaEntry
		inherited, err = sambaEntries(path, "system.posix_acl_default")
		b = b.putACL(inherited)
	}
	hash := sha256.Sum256(b)
	return hash[:], err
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
func sambaEntries(path, name string) (entries []sambaEntry, err error) {
	const header, size = 4, 8
	value, err := optionalAttribute(path, name)
	for le, i := binary.LittleEndian, header; i+size <= len(value); i += size {
		entries = append(entries, sambaEntry{tag: sambaTags[le.Uint16(value[i:])], rights: uint32(le.Uint16(value[i+2:])),
			id: le.Uint32(value[i+4:])})
	}
	return entries, err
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
