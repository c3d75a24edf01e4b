package lockd

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// GlobalSpace is the lockspace of the global lock.
const GlobalSpace = "lvm_global"

// These are the fixed resource names. The resource of a volume is named by its UUID.
const (
	GlobalLock = "GLLK" // in GlobalSpace
	GroupLock  = "VGLK" // in the lockspace of each group
)

// spacePrefix is the prefix of a group's lockspace name.
const spacePrefix = "lvm_"

// maxSpace is the maximum length of a lockspace name, in bytes.
const maxSpace = 55

// Space returns the lockspace name of a group. A long group name is truncated and made unique with
// a hash.
func Space(group string) string {
	name := spacePrefix + group
	if len(name) <= maxSpace && name != GlobalSpace {
		return name
	}
	sum := sha256.Sum256([]byte(group))
	tail := "~" + hex.EncodeToString(sum[:8])
	return name[:min(len(name), maxSpace-len(tail))] + tail
}

// blockVersion is the version of the value block, 1.1.
const blockVersion = 0x0101

// Block encodes a lock value block. For a group's lock, version is the metadata sequence number
// after the last change. For the global lock, version counts changes.
func Block(version uint32) []byte {
	b := binary.LittleEndian.AppendUint16(nil, blockVersion)
	b = binary.LittleEndian.AppendUint16(b, 0)
	return binary.LittleEndian.AppendUint32(b, version)
}

// Version returns the version that the lock value block held when l was granted, or 0 if it is
// unknown.
func Version(l *dlm.Lock) uint32 {
	b, valid := l.Value()
	if !valid || len(b) < 8 || binary.LittleEndian.Uint16(b)>>8 != blockVersion>>8 {
		return 0
	}
	return binary.LittleEndian.Uint32(b[4:])
}
