// This file encodes the kernel's struct dlm_plock_info (include/uapi/linux/dlm_plock.h), version
// 1.2, in host byte order. The structure is sent between nodes unchanged, so all hosts that mount
// one gfs2 filesystem are assumed to have the same byte order.
//
//	 0            12     13  14   15    16   20     24  28    32      40     48   56     64
//	+------------+------+---+----+-----+----+------+---+-----+-------+------+----+------+
//	| version    |optype|ex |wait|flags|pid |nodeid|rv |fsid |number |start |end |owner |
//	+------------+------+---+----+-----+----+------+---+-----+-------+------+----+------+

package plock

import (
	"encoding/binary"
	"fmt"
)

// InfoLen is the size of an Info, in bytes.
const InfoLen = 64

// Operations.
const (
	OpLock   = 1
	OpUnlock = 2
	OpGet    = 3
	// OpCancel cancels a waiting lock request. The rest of its Info is that of the request. Linux
	// 6.6 and later send it whenever the waiting process receives a signal. Result 0 means that the
	// lock will not be granted. Result -ENOENT means that the lock has already been granted, as the
	// answer to the lock request reports.
	OpCancel = 4
)

// flagClose marks an unlock that close(2) caused. The kernel does not wait for an answer, and the
// owner's waiting requests are canceled.
const flagClose = 1

// Info is a request from the kernel, or the answer to one.
type Info struct {
	Op     uint8
	Ex     bool
	Wait   bool
	Close  bool
	PID    uint32
	Node   int32 // DLM nodeid of the owner
	Result int32 // 0 or a negative errno; for OpGet, 1 means that Info describes a conflict
	Space  uint32
	Inode  uint64
	Start  uint64
	End    uint64
	Owner  uint64
}

func (i *Info) owner() Owner { return Owner{i.Node, i.Owner} }

func (i *Info) lock() Range { return Range{i.Start, i.End, i.Ex, i.owner(), i.PID} }

// same reports whether i and o are the same request, ignoring their results.
func (i Info) same(o Info) bool {
	i.Result, o.Result = 0, 0
	return i == o
}

// cancels reports whether i cancels the waiting request w.
func (i *Info) cancels(w *Info) bool {
	return i.Op == OpCancel && w.Op == OpLock && w.Wait && i.PID == w.PID && i.Inode == w.Inode && i.lock() == w.lock()
}

// Append appends i to b in the kernel's format.
func (i *Info) Append(b []byte) []byte {
	ne := binary.NativeEndian
	for _, v := range []uint32{1, 2, 0} {
		b = ne.AppendUint32(b, v)
	}
	flags := byte(0)
	if i.Close {
		flags = flagClose
	}
	b = append(b, i.Op, bit(i.Ex), bit(i.Wait), flags)
	for _, v := range []uint32{i.PID, uint32(i.Node), uint32(i.Result), i.Space} {
		b = ne.AppendUint32(b, v)
	}
	for _, v := range []uint64{i.Inode, i.Start, i.End, i.Owner} {
		b = ne.AppendUint64(b, v)
	}
	return b
}

func bit(b bool) byte {
	if b {
		return 1
	}
	return 0
}

// ParseInfo parses an Info in the kernel's format.
func ParseInfo(b []byte) (Info, error) {
	ne := binary.NativeEndian
	if len(b) != InfoLen {
		return Info{}, fmt.Errorf("plock: request has %d bytes, expected %d", len(b), InfoLen)
	}
	if v := ne.Uint32(b); v != 1 {
		return Info{}, fmt.Errorf("plock: unsupported kernel interface version %d, expected 1", v)
	}
	return Info{
		Op: b[12], Ex: b[13] != 0, Wait: b[14] != 0, Close: b[15]&flagClose != 0,
		PID: ne.Uint32(b[16:]), Node: int32(ne.Uint32(b[20:])), Result: int32(ne.Uint32(b[24:])), Space: ne.Uint32(b[28:]),
		Inode: ne.Uint64(b[32:]), Start: ne.Uint64(b[40:]), End: ne.Uint64(b[48:]), Owner: ne.Uint64(b[56:]),
	}, nil
}
