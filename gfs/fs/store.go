// Package fs reads GFS2 filesystems and modifies them in memory. It handles the superblock,
// resource groups, inodes and their block trees, directories and extended attributes. Changes are
// collected in a Tx, which gfs/journal writes to disk atomically.
//
// The package takes no locks. The caller must either have exclusive use of the filesystem (no node
// has it mounted) or only read it.
package fs

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Errors that callers branch on.
var (
	ErrReadOnly = errors.New("filesystem is open read-only")
	ErrNoSpace  = errors.New("no free blocks")
	ErrNotExist = errors.New("no such entry")
	ErrExist    = errors.New("entry exists")
	ErrCorrupt  = errors.New("filesystem is damaged")
	ErrNotDir   = errors.New("not a directory")
	ErrRange    = errors.New("block number outside the filesystem")
)

// Store holds the blocks of an inode's tree. Block returns the content of a block. The slice
// belongs to the store, is valid until the next call, and may be modified only through Dirty. A
// read-only store returns ErrReadOnly from the modifying methods.
type Store interface {
	Geometry() ondisk.Geometry
	Block(addr uint64) ([]byte, error)
	// Dirty returns the content of a block for modification.
	Dirty(addr uint64) ([]byte, error)
	// NewBlock returns a zeroed block for a newly allocated address.
	NewBlock(addr uint64) ([]byte, error)
	// Alloc allocates a free block, and marks it as a dinode if dinode is set.
	Alloc(dinode bool) (uint64, error)
	// Free releases a block.
	Free(addr uint64) error
}
