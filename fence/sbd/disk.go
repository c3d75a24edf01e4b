package sbd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/kernel/rawdev"
)

// File is the storage behind a Disk. Reads and writes cover whole sectors and use buffers that are
// aligned to 4096 bytes. A write is durable when it returns.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// Disk is an open device. Its methods may be called from several goroutines.
type Disk struct {
	f      File
	path   string
	sector int
}

// Open opens a block device, bypassing the page cache so that nodes see each other's writes. For
// tests and tools it also accepts a regular file.
func Open(path string, write bool) (*Disk, error) {
	f, sector, err := rawdev.Open(path, write)
	if errors.Is(err, rawdev.ErrKind) {
		err = fmt.Errorf("%w: %w", ErrParam, err)
	}
	if err != nil {
		return nil, fmt.Errorf("open sbd device: %w", err)
	}
	if sector == 0 {
		sector = 512
		// An image file has the sector size of the device that it came from.
		b := make([]byte, headerSize)
		if _, err := f.ReadAt(b, 0); err == nil {
			if h, err := ParseHeader(b); err == nil {
				sector = int(h.SectorSize)
			}
		}
	}
	return NewDisk(f, path, sector), nil
}

// NewDisk returns a Disk for an open file with the given sector size. path is used in messages.
func NewDisk(f File, path string, sector int) *Disk { return &Disk{f, path, sector} }

// Path returns the name that the disk was opened with.
func (d *Disk) Path() string { return d.path }

// Close closes the file.
func (d *Disk) Close() error { return d.f.Close() }

func (d *Disk) read(sector int) ([]byte, error) {
	b := block.Alloc(d.sector)
	if _, err := d.f.ReadAt(b, int64(sector)*int64(d.sector)); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, fmt.Errorf("read sector %d of %s: %w", sector, d.path, err)
	}
	return b, nil
}

func (d *Disk) write(sector int, b []byte) error {
	if _, err := d.f.WriteAt(b, int64(sector)*int64(d.sector)); err != nil {
		return fmt.Errorf("write sector %d of %s: %w", sector, d.path, err)
	}
	return nil
}

// writeVerified writes a sector and reads it back, as sbd does. If a message were silently lost,
// its recipient would wrongly count as dead.
func (d *Disk) writeVerified(sector int, b []byte) error {
	if err := d.write(sector, b); err != nil {
		return err
	}
	got, err := d.read(sector)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, b) {
		return fmt.Errorf("write sector %d of %s: %w", sector, d.path, ErrVerify)
	}
	return nil
}

// Header reads sector 0.
func (d *Disk) Header() (Header, error) {
	b, err := d.read(0)
	if err != nil {
		return Header{}, err
	}
	h, err := ParseHeader(b)
	if err != nil {
		return h, fmt.Errorf("%s: %w", d.path, err)
	}
	if int(h.SectorSize) != d.sector {
		return h, fmt.Errorf("%s: %w: formatted for %d-byte sectors, but the device has %d-byte sectors",
			d.path, ErrFormat, h.SectorSize, d.sector)
	}
	return h, nil
}

// Create writes the header and empty slots. This destroys the device's contents, so overwrite is
// required unless the first sectors are zero. The header is written last, so the disk is not a
// valid sbd device until it is complete.
func (d *Disk) Create(t Timeouts, id uuid.UUID, overwrite bool) (Header, error) {
	if err := t.Validate(); err != nil {
		return Header{}, fmt.Errorf("create sbd device %s: %w", d.path, err)
	}
	if f, ok := d.f.(*os.File); ok {
		if err := rawdev.Unused(f); err != nil {
			return Header{}, fmt.Errorf("create sbd device: %w", err)
		}
	}
	if !overwrite {
		for s := range 1 + 2*maxSlots {
			b, err := d.read(s)
			if err != nil {
				return Header{}, err
			}
			if bytes.ContainsFunc(b, func(r rune) bool { return r != 0 }) {
				return Header{}, fmt.Errorf("create sbd device %s: %w: sector %d contains data", d.path, ErrInUse, s)
			}
		}
	}
	zero := block.Alloc(d.sector)
	for s := range 1 + 2*maxSlots {
		if err := d.write(s, zero); err != nil {
			return Header{}, err
		}
	}
	h := Header{Version: version, Minor: minor, Slots: maxSlots, SectorSize: uint32(d.sector), Timeouts: t, UUID: id}
	b := block.Alloc(d.sector)
	h.encode(b)
	return h, d.writeVerified(0, b)
}

func slotSector(n int) int    { return 1 + 2*n }
func mailboxSector(n int) int { return 2 + 2*n }

// List returns all allocated slots.
func (d *Disk) List() ([]Slot, error) {
	h, err := d.Header()
	if err != nil {
		return nil, err
	}
	var out []Slot
	for n := range int(h.Slots) {
		r, err := d.read(slotSector(n))
		if err != nil {
			return nil, err
		}
		s := parseRecord(r)
		if s.tag == 0 {
			continue
		}
		m, from, err := d.Mailbox(n)
		if err != nil {
			return nil, err
		}
		out = append(out, Slot{n, s.name, m, from})
	}
	return out, nil
}

// Mailbox returns the message in a slot's mailbox and its sender.
func (d *Disk) Mailbox(slot int) (Message, string, error) {
	b, err := d.read(mailboxSector(slot))
	if err != nil {
		return 0, "", err
	}
	r := parseRecord(b)
	return Message(int8(r.tag)), r.name, nil
}

// Lookup returns the slot of a node. Like sbd, it compares names case-insensitively.
func (d *Disk) Lookup(node string) (int, error) {
	l, err := d.List()
	if err != nil {
		return 0, err
	}
	for _, s := range l {
		if strings.EqualFold(s.Node, node) {
			return s.Number, nil
		}
	}
	return 0, fmt.Errorf("%s on %s: %w", node, d.path, ErrNoSlot)
}

// Allocate returns the node's slot, allocating one if necessary. A new slot counts only if it still
// belongs to the node after the allocation timeout, because another node may have written the same
// slot concurrently.
func (d *Disk) Allocate(ctx context.Context, clock env.Clock, node string) (int, error) {
	if err := CheckName(node); err != nil {
		return 0, fmt.Errorf("allocate slot on %s: %w", d.path, err)
	}
	for {
		h, err := d.Header()
		if err != nil {
			return 0, err
		}
		if n, err := d.Lookup(node); !errors.Is(err, ErrNoSlot) {
			return n, err
		}
		free := -1
		for n := range int(h.Slots) {
			b, err := d.read(slotSector(n))
			if err != nil {
				return 0, err
			}
			if parseRecord(b).tag == 0 {
				free = n
				break
			}
		}
		if free < 0 {
			return 0, fmt.Errorf("allocate slot for %s on %s: %w", node, d.path, ErrFull)
		}
		// Clear the mailbox first, because a stale message would kill the slot's new owner.
		if err := d.writeVerified(mailboxSector(free), block.Alloc(d.sector)); err != nil {
			return 0, err
		}
		b := block.Alloc(d.sector)
		record{1, node}.encode(b)
		if err := d.write(slotSector(free), b); err != nil {
			return 0, err
		}
		if err := clock.Sleep(ctx, h.Timeouts.Allocate); err != nil {
			return 0, fmt.Errorf("allocate slot for %s on %s: %w", node, d.path, err)
		}
		// If another node took the slot, the next iteration finds a different one.
	}
}

// Join allocates a slot for the node on each disk before the node becomes a member. Set fresh after
// a boot. Any message in the mailboxes then predates this kernel and is cleared. A process that was
// only restarted must keep the messages, because one of them may be fencing the node. Join returns
// the slot number and the message found for each disk.
func Join(ctx context.Context, clock env.Clock, disks []*Disk, node string,
	fresh bool) (slots []int, found []Message, err error) {
	for _, d := range disks {
		n, err := d.Allocate(ctx, clock, node)
		if err != nil {
			return nil, nil, err
		}
		m, _, err := d.Mailbox(n)
		if err != nil {
			return nil, nil, err
		}
		if fresh && m != Clear {
			if err := d.setMailbox(n, node, Clear); err != nil {
				return nil, nil, err
			}
		}
		slots, found = append(slots, n), append(found, m)
	}
	return slots, found, nil
}

// Leave releases the node's slots, and must be called before its watchdog is stopped. A message to
// an unwatched mailbox proves nothing, and without a slot no message can be sent.
//
// If a fatal message has already arrived, Leave returns it. The watchdog must then keep running,
// because the sender counts this node as dead after msgwait. The sender checks the slot after
// writing the message (Fence), and Leave reads the mailbox after giving up the slot, so at least
// one of them sees the other's write.
func Leave(disks []*Disk, slots []int, node string) (Message, string, error) {
	var ours []int
	for i, d := range disks {
		b, err := d.read(slotSector(slots[i]))
		if err != nil {
			return Clear, "", err
		}
		if r := parseRecord(b); r.tag == 0 || !strings.EqualFold(r.name, node) {
			continue
		}
		// Do not free the slot yet, because a node that allocates a free slot clears its mailbox.
		b = block.Alloc(d.sector)
		record{1, releasingOwner}.encode(b)
		if err := d.writeVerified(slotSector(slots[i]), b); err != nil {
			return Clear, "", err
		}
		ours = append(ours, i)
	}
	for _, i := range ours {
		m, from, err := disks[i].Mailbox(slots[i])
		if err != nil {
			return Clear, "", err
		}
		if m.Kills() {
			return m, from, nil
		}
	}
	for _, i := range ours {
		if err := disks[i].writeVerified(slotSector(slots[i]), block.Alloc(disks[i].sector)); err != nil {
			return Clear, "", err
		}
	}
	return Clear, "", nil
}

// releasingOwner is the owner name of a slot that is being released. It is not a valid node name.
const releasingOwner = "-"

// Send writes a message to a node's mailbox and returns when the message is durable. That alone
// does not confirm a fence; see Fence.
func (d *Disk) Send(node, from string, m Message) error {
	if m < Clear || m > CrashDump {
		return fmt.Errorf("send to %s on %s: %w: message %d", node, d.path, ErrParam, m)
	}
	if err := CheckName(from); err != nil {
		return fmt.Errorf("send to %s on %s: sender: %w", node, d.path, err)
	}
	n, err := d.Lookup(node)
	if err != nil {
		return fmt.Errorf("send %s: %w", m, err)
	}
	return d.setMailbox(n, from, m)
}

func (d *Disk) setMailbox(slot int, from string, m Message) error {
	b := block.Alloc(d.sector)
	record{uint8(m), from}.encode(b)
	return d.writeVerified(mailboxSector(slot), b)
}

// Fence sends a fatal message through one to three devices, and then waits for the longest msgwait
// of the devices, after which the victim counts as fenced. More than half of the devices must
// accept the message, so that it is on at least one device that the victim needs to stay alive. A
// device counts as failed if the victim has no slot there, which means that it is not watching, or
// if the device's msgwait is too short. Fence also returns an error if ctx is canceled before
// msgwait has elapsed.
func Fence(ctx context.Context, clock env.Clock, disks []*Disk, victim, from string, m Message) error {
	if !m.Kills() {
		return fmt.Errorf("fence %s: %w: message %s does not stop a node", victim, ErrParam, m)
	}
	if strings.EqualFold(victim, from) {
		return fmt.Errorf("fence %s: %w: a node cannot fence itself", victim, ErrParam)
	}
	if len(disks) < 1 || len(disks) > 3 {
		return fmt.Errorf("fence %s: %w: got %d devices, expected 1 to 3", victim, ErrParam, len(disks))
	}
	type outcome struct {
		wait time.Duration
		err  error
	}
	// Write concurrently, so that a hung device does not keep the message from the other devices.
	ch := make(chan outcome, len(disks))
	for _, d := range disks {
		go func() {
			h, err := d.Header()
			if err == nil {
				err = h.Timeouts.Validate()
			}
			if err == nil {
				err = d.Send(victim, from, m)
			}
			if err == nil {
				// A victim that released its slot in the meantime (Leave) may have missed the
				// message.
				_, err = d.Lookup(victim)
			}
			ch <- outcome{h.Timeouts.MsgWait, err}
		}()
	}
	var wait time.Duration
	var errs []error
	taken := 0
	for range disks {
		// Wait for every writer, because a message that is written after Fence has given up could
		// kill a healthy node.
		o := <-ch
		if o.err != nil {
			errs = append(errs, o.err)
			continue
		}
		taken++
		wait = max(wait, o.wait)
	}
	if 2*taken <= len(disks) {
		return fmt.Errorf("fence %s: %w: %d of %d: %w", victim, ErrQuorum, taken, len(disks), errors.Join(errs...))
	}
	// The wait begins after the last write.
	if err := clock.Sleep(ctx, wait); err != nil {
		return fmt.Errorf("fence %s: the message was written, but the wait for msgwait (%v) was interrupted: %w",
			victim, wait, err)
	}
	return nil
}
