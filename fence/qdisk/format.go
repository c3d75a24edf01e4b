// Package qdisk implements the quorum disk, a shared disk to which every node writes a heartbeat
// and its status four times a second. The leader reads the disk. A node that is silent on the
// network but still writes to the disk has lost its network. A node that is silent on both is dead
// or has lost all connectivity.
//
// The disk only provides information for operators, in eviction reasons and in status. It is never
// a vote, and no node is evicted, spared, fenced or counted because of it. This package implements
// neither the votes, master election and reboots of qdiskd, nor its on-disk format.
//
// The disk is a sequence of 4096-byte blocks. All numbers are big-endian:
//
//	block 0: header                      block n: node of index n, 1 to 255
//	   0  8  "BHQDISK\x00"                  0  8  "BHQNODE\x00"
//	   8  4  version, 1                     8  4  version, 1
//	  12  4  number of node blocks, 255    12  4  flags: 1 the node holds a lease
//	  16 16  UUID of the cluster           16 16  UUID of the cluster
//	4092  4  CRC-32C of bytes 0 to 4091    32 16  kernel boot id
//	                                       48  8  incarnation of the node
//	                                       56  8  sequence, one more each time
//	                                       64  4  score of its heuristics
//	                                       68  4  score that it needs
//	                                       72  1  length of the name
//	                                       73 63  name
//	                                     4092  4  CRC-32C of bytes 0 to 4091
//
// Each block is written only by its own node, so no locks are needed. A block that was never
// written or is torn has no valid checksum and is ignored.
package qdisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/google/uuid"
)

const (
	headerMagic = "BHQDISK\x00"
	nodeMagic   = "BHQNODE\x00"
	version     = 1
	blockSize   = 4096
	crcAt       = blockSize - 4
	maxName     = 63
	flagLease   = 1

	// MaxNodes is the highest possible node index.
	MaxNodes = 255
	// Size is the minimum size of a device, in bytes.
	Size = (1 + MaxNodes) * blockSize
)

// Errors.
var (
	ErrFormat  = errors.New("not a quorum disk")
	ErrInUse   = errors.New("the device is not empty")
	ErrCluster = errors.New("the quorum disk belongs to another cluster")
	ErrEntry   = errors.New("invalid quorum disk entry")
)

// Entry is the status that a node writes to its block.
type Entry struct {
	Index       int       `json:"index"`
	Node        string    `json:"node"`
	Incarnation uint64    `json:"incarnation"`
	Boot        uuid.UUID `json:"boot_id"`
	Seq         uint64    `json:"seq"`
	Leased      bool      `json:"leased"` // the node holds a lease, so it can reach the leader
	Score       uint32    `json:"score"`
	MinScore    uint32    `json:"min_score"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func setChecksum(b []byte) {
	binary.BigEndian.PutUint32(b[crcAt:], crc32.Checksum(b[:crcAt], castagnoli))
}

func validBlock(b []byte, magic string) bool {
	return len(b) == blockSize && string(b[:8]) == magic &&
		binary.BigEndian.Uint32(b[crcAt:]) == crc32.Checksum(b[:crcAt], castagnoli)
}

// encodeHeader fills a zeroed block.
func encodeHeader(b []byte, cluster uuid.UUID) {
	copy(b, headerMagic)
	binary.BigEndian.PutUint32(b[8:], version)
	binary.BigEndian.PutUint32(b[12:], MaxNodes)
	copy(b[16:], cluster[:])
	setChecksum(b)
}

func parseHeader(b []byte) (cluster uuid.UUID, err error) {
	switch {
	case !validBlock(b, headerMagic):
		return cluster, ErrFormat
	case binary.BigEndian.Uint32(b[8:]) != version:
		return cluster, fmt.Errorf("%w of version %d (it has version %d)", ErrFormat, version, binary.BigEndian.Uint32(b[8:]))
	case binary.BigEndian.Uint32(b[12:]) != MaxNodes:
		return cluster, fmt.Errorf("%w: unexpected number of node blocks, %d", ErrFormat, binary.BigEndian.Uint32(b[12:]))
	}
	copy(cluster[:], b[16:])
	return cluster, nil
}

// encode fills a zeroed block.
func (e *Entry) encode(b []byte, cluster uuid.UUID) error {
	if e.Index < 1 || e.Index > MaxNodes || e.Node == "" || len(e.Node) > maxName {
		return fmt.Errorf("%w: node %q with index %d", ErrEntry, e.Node, e.Index)
	}
	be := binary.BigEndian
	copy(b, nodeMagic)
	be.PutUint32(b[8:], version)
	if e.Leased {
		be.PutUint32(b[12:], flagLease)
	}
	copy(b[16:], cluster[:])
	copy(b[32:], e.Boot[:])
	be.PutUint64(b[48:], e.Incarnation)
	be.PutUint64(b[56:], e.Seq)
	be.PutUint32(b[64:], e.Score)
	be.PutUint32(b[68:], e.MinScore)
	b[72] = byte(len(e.Node))
	copy(b[73:], e.Node)
	setChecksum(b)
	return nil
}

// parseEntry parses the block of the node with the given index. It returns false if the block is
// corrupt, or belongs to another cluster or format version.
func parseEntry(b []byte, index int, cluster uuid.UUID) (Entry, bool) {
	be := binary.BigEndian
	if !validBlock(b, nodeMagic) || be.Uint32(b[8:]) != version || uuid.UUID(b[16:32]) != cluster || b[72] < 1 ||
		b[72] > maxName {
		return Entry{}, false
	}
	return Entry{Index: index, Node: string(b[73 : 73+int(b[72])]), Incarnation: be.Uint64(b[48:]),
		Boot: uuid.UUID(b[32:48]), Seq: be.Uint64(b[56:]),
		Leased: be.Uint32(b[12:])&flagLease != 0, Score: be.Uint32(b[64:]), MinScore: be.Uint32(b[68:])}, true
}
