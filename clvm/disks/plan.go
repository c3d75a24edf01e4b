package disks

import (
	"errors"
	"fmt"
	"slices"
	"sync"
)

// Plan collects the writes of one command, so that all of them are validated before the first one
// reaches a disk. While a disk belongs to a plan, its writes and flushes are recorded, and its
// reads return the recorded bytes. The zero value is an empty plan.
type Plan struct {
	mu      sync.Mutex
	disks   []*Disk
	steps   []*step
	failure func(error) error
}

// step is a set of writes that may reach their disks in any order, followed by flushes. The next
// step starts when the flushes have completed.
type step struct {
	writes  []write
	flushes []*Disk
	failure func(error) error
}

// Add makes the disk part of the plan. A disk that is open for reading is reopened for writing by
// Apply, and only if the plan writes to it.
func (p *Plan) Add(d *Disk) {
	if d.plan != p {
		d.plan, p.disks = p, append(p.disks, d)
	}
}

// OnFailure sets the function that wraps the error if Apply fails on a write that is recorded from
// now on.
func (p *Plan) OnFailure(explain func(error) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failure = explain
	p.steps = append(p.steps, &step{failure: explain})
}

func (p *Plan) record(w write) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.steps) == 0 || len(p.steps[len(p.steps)-1].flushes) > 0 {
		p.steps = append(p.steps, &step{failure: p.failure})
	}
	last := p.steps[len(p.steps)-1]
	last.writes = append(last.writes, w)
}

func (p *Plan) recordFlush(d *Disk) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.steps) > 0 {
		last := p.steps[len(p.steps)-1]
		last.flushes = append(last.flushes, d)
	}
}

// overlay replaces the bytes in b, which were read from d at off, with those that the plan writes
// there.
func (p *Plan) overlay(d *Disk, b []byte, off int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.steps {
		for _, w := range s.writes {
			from, to := max(off, w.off), min(off+int64(len(b)), w.off+w.n)
			switch {
			case w.disk != d || from >= to:
			case w.kind == writeBytes:
				copy(b[from-off:to-off], w.data[from-w.off:])
			case w.kind == writeZeros:
				clear(b[from-off : to-off])
			}
		}
	}
}

// Check returns an error if a recorded write is not allowed. It writes nothing.
func (p *Plan) Check() error {
	checked := map[*Disk]bool{}
	for _, s := range p.steps {
		for _, w := range s.writes {
			if err := w.disk.checkWrite(w); err != nil {
				return err
			}
			if !checked[w.disk] {
				if err := w.disk.by.checkNotMember(w.disk.Path); err != nil {
					return err
				}
			}
			checked[w.disk] = true
		}
	}
	return nil
}

// Apply checks the plan and then executes it. Afterward the plan is empty and its disks write
// directly again.
func (p *Plan) Apply() error {
	err := p.Check()
	steps := p.steps
	p.Drop()
	if err != nil {
		return err
	}
	for _, s := range steps {
		for _, w := range s.writes {
			if err := w.disk.Writable(); err != nil {
				return err
			}
		}
	}
	for _, s := range steps {
		if err := s.run(); err != nil && s.failure != nil {
			return s.failure(err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// Drop empties the plan without executing it.
func (p *Plan) Drop() {
	for _, d := range p.disks {
		d.plan = nil
	}
	p.disks, p.steps, p.failure = nil, nil, nil
}

// run executes a step on all of its disks concurrently.
func (s *step) run() error {
	writes := map[*Disk][]write{}
	for _, d := range s.flushes {
		writes[d] = nil
	}
	for _, w := range s.writes {
		writes[w.disk] = append(writes[w.disk], w)
	}
	var wg sync.WaitGroup
	results := make(chan error, len(writes))
	for d, l := range writes {
		wg.Go(func() { results <- d.execute(l, slices.Contains(s.flushes, d)) })
	}
	wg.Wait()
	close(results)
	var errs []error
	for err := range results {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (d *Disk) execute(writes []write, flush bool) error {
	for _, w := range writes {
		if err := w.execute(); err != nil {
			return fmt.Errorf("%s: write at offset %d: %w", d.Path, w.off, err)
		}
	}
	if !flush {
		return nil
	}
	if err := d.Flush(); err != nil {
		return fmt.Errorf("%s: flush: %w", d.Path, err)
	}
	return nil
}
