package qdisk

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/kernel/rawdev"
)

// file is the underlying device.
type file interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// Disk is an open quorum disk. Its methods may be called from several goroutines.
type Disk struct {
	f       file
	path    string
	Cluster uuid.UUID
}

// Open opens the quorum disk of a cluster. If cluster is uuid.Nil, it accepts the disk of any
// cluster.
func Open(path string, cluster uuid.UUID, write bool) (*Disk, error) {
	f, _, err := rawdev.Open(path, write)
	if err != nil {
		return nil, fmt.Errorf("open quorum disk: %w", err)
	}
	d := &Disk{f: f, path: path}
	b := block.Alloc(blockSize)
	if err = d.read(0, b); err == nil {
		d.Cluster, err = parseHeader(b)
	}
	if err == nil && cluster != uuid.Nil && cluster != d.Cluster {
		err = fmt.Errorf("%w, %s", ErrCluster, d.Cluster)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open quorum disk %s: %w", path, err), f.Close())
	}
	return d, nil
}

// Create formats a quorum disk. This destroys the device's contents, so overwrite is required
// unless the first Size bytes are zero. The header is written last.
func Create(path string, cluster uuid.UUID, overwrite bool) error {
	f, _, err := rawdev.Open(path, true)
	if err != nil {
		return fmt.Errorf("create quorum disk: %w", err)
	}
	if err = rawdev.Unused(f); err == nil {
		err = (&Disk{f: f, path: path}).create(cluster, overwrite)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("create quorum disk %s: %w", path, err)
	}
	return nil
}

func (d *Disk) create(cluster uuid.UUID, overwrite bool) error {
	all, zero := block.Alloc(Size), block.Alloc(Size)
	if err := d.read(0, all); err != nil {
		return err
	}
	if !overwrite && !bytes.Equal(all, zero) {
		return ErrInUse
	}
	if _, err := d.f.WriteAt(zero, 0); err != nil {
		return err
	}
	encodeHeader(zero[:blockSize], cluster)
	_, err := d.f.WriteAt(zero[:blockSize], 0)
	return err
}

func (d *Disk) read(n int, b []byte) error {
	_, err := d.f.ReadAt(b, int64(n)*blockSize)
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%w: the device must have at least %d bytes", io.ErrUnexpectedEOF, Size)
	}
	return err
}

// Write writes a node's block. The block is durable when Write returns.
func (d *Disk) Write(e Entry) error {
	b := block.Alloc(blockSize)
	if err := e.encode(b, d.Cluster); err != nil {
		return err
	}
	if _, err := d.f.WriteAt(b, int64(e.Index)*blockSize); err != nil {
		return fmt.Errorf("write quorum disk %s: %w", d.path, err)
	}
	return nil
}

// Read returns the valid entries of the nodes with an index up to last.
func (d *Disk) Read(last int) ([]Entry, error) {
	last = min(max(last, 1), MaxNodes)
	b := block.Alloc(last * blockSize)
	if err := d.read(1, b); err != nil {
		return nil, fmt.Errorf("read quorum disk %s: %w", d.path, err)
	}
	var out []Entry
	for n := range last {
		if e, ok := parseEntry(b[n*blockSize:(n+1)*blockSize], n+1, d.Cluster); ok {
			out = append(out, e)
		}
	}
	return out, nil
}

// Close closes the device.
func (d *Disk) Close() error { return d.f.Close() }
