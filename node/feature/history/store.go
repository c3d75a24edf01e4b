package history

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A file of the store is a table with one column for each of 64 series. Its first row holds the IDs
// of the series, and each tier uses a fixed range of the other rows as a ring. A row is one page,
// so recording a step changes three pages for 64 series, and a file never exceeds 5.4 MiB.
// docs/formats/history.md describes the format.
const (
	columns    = 64
	rowSize    = columns * cellSize
	filePrefix = "series-v1."
)

// seriesID is the hash of a series' name.
type seriesID [sha256.Size]byte

func idOf(series string) seriesID { return sha256.Sum256([]byte(series)) }

// store is the directory that holds the series. Any number of goroutines may read it while one
// writer changes it, because every cell has a checksum.
type store struct{ dir string }

func (s store) path(file int) string { return filepath.Join(s.dir, filePrefix+strconv.Itoa(file)) }

// files returns the numbers of the existing files in ascending order.
func (s store) files() (numbers []int, err error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if suffix, ok := strings.CutPrefix(e.Name(), filePrefix); ok {
			if n, bad := strconv.Atoi(suffix); bad == nil && n >= 0 && suffix == strconv.Itoa(n) {
				numbers = append(numbers, n)
			}
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// readAt fills b from f. The part of b that is beyond the end of the file becomes zero.
func readAt(f *os.File, b []byte, offset int64) error {
	n, err := f.ReadAt(b, offset)
	clear(b[n:])
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// header lists the series in the columns of a file. A free column has the zero ID.
type header [columns]seriesID

func readHeader(f *os.File) (h header, err error) {
	var row [rowSize]byte
	err = readAt(f, row[:], 0)
	for i := range h {
		copy(h[i][:], row[i*cellSize:])
	}
	return h, err
}

func (t tier) offset(step int64) int64 {
	return (t.firstRow + (step%t.steps+t.steps)%t.steps) * rowSize
}

func emptyCells(t tier) []cell { return slices.Repeat([]cell{emptyCell}, int(t.steps)) }

// read returns all steps of a series in one tier, ending with the step last.
func (s store) read(id seriesID, t tier, last int64) ([]cell, error) {
	files, err := s.files()
	if err != nil {
		return nil, fmt.Errorf("read the performance history: %w", err)
	}
	cells := emptyCells(t)
	for _, n := range files {
		if err := s.readFile(n, id, t, last, cells); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("read the performance history: %w", err)
		}
	}
	return cells, nil
}

// readFile adds the records that one file has of a series to cells.
func (s store) readFile(file int, id seriesID, t tier, last int64, cells []cell) error {
	f, err := os.Open(s.path(file))
	if err != nil {
		return err
	}
	defer f.Close()
	h, err := readHeader(f)
	column := slices.Index(h[:], id)
	if err != nil || column < 0 {
		return err
	}
	var b [cellSize]byte
	for i := range cells {
		step := last - t.steps + 1 + int64(i)
		if err := readAt(f, b[:], t.offset(step)+int64(column)*cellSize); err != nil {
			return err
		}
		cells[i] = better(cells[i], decodeCell(b[:], id, step))
	}
	return nil
}

// writer records measurements in a store. Its memory is proportional to the number of series.
type writer struct {
	store
	// open holds the steps that are in progress.
	open map[seriesID]*[len(tiers)]openStep
}

// openStep collects the measurements of one step.
type openStep struct {
	step    int64
	started bool
	stored  cell // the part of the step that an earlier process has recorded
	sum     measurement
}

// write records the measurements of one step of the finest tier in all tiers. It frees the columns
// of all series that are not listed in keep, and deletes the files that become empty.
func (w *writer) write(fine int64, measured map[string]measurement, keep []string) error {
	if err := os.Mkdir(w.dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	files, err := w.files()
	if err != nil {
		return err
	}
	unplaced := make(map[seriesID]bool, len(keep))
	for _, name := range keep {
		unplaced[idOf(name)] = true
	}
	for id := range w.open {
		if !unplaced[id] {
			delete(w.open, id)
		}
	}
	headers := map[int]*header{}
	for _, n := range files {
		if headers[n], err = w.headerOf(n); err != nil {
			return err
		}
		for i, id := range headers[n] {
			if !unplaced[id] {
				headers[n][i] = seriesID{}
			}
			delete(unplaced, id)
		}
	}
	values := make(map[seriesID]measurement, len(measured))
	var fresh []seriesID
	for name, m := range measured {
		id := idOf(name)
		values[id] = m
		if unplaced[id] {
			fresh = append(fresh, id)
		}
	}
	for n := 0; len(fresh) > 0; n++ {
		if headers[n] == nil {
			headers[n] = &header{}
		}
		for i, id := range headers[n] {
			if id == (seriesID{}) && len(fresh) > 0 {
				headers[n][i], fresh = fresh[0], fresh[1:]
			}
		}
	}
	var errs []error
	for n, h := range headers {
		if *h == (header{}) {
			errs = append(errs, os.Remove(w.path(n)))
		} else {
			errs = append(errs, w.writeFile(n, h, fine, values))
		}
	}
	return errors.Join(errs...)
}

func (s store) headerOf(file int) (*header, error) {
	f, err := os.Open(s.path(file))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h, err := readHeader(f)
	return &h, err
}

// writeFile gives a file the header h and records the values of its series.
func (w *writer) writeFile(file int, h *header, fine int64, values map[seriesID]measurement) (err error) {
	f, err := os.OpenFile(w.path(file), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	old, err := readHeader(f)
	if err != nil {
		return err
	}
	var row [rowSize]byte
	if old != *h {
		for i := range h {
			copy(row[i*cellSize:], h[i][:])
		}
		if _, err := f.WriteAt(row[:], 0); err != nil {
			return err
		}
	}
	for k, t := range tiers {
		step := t.stepOf(fine)
		if err := readAt(f, row[:], t.offset(step)); err != nil {
			return err
		}
		for i, id := range h {
			m, ok := values[id]
			if !ok {
				continue
			}
			b, o := row[i*cellSize:], w.openStep(id, k)
			if !o.started || o.step != step {
				*o = openStep{step: step, started: true, stored: decodeCell(b, id, step), sum: unmeasured}
			}
			o.sum.extend(m)
			o.stored.followedBy(o.sum.cell()).encode(b, id, step)
		}
		if _, err := f.WriteAt(row[:], t.offset(step)); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) openStep(id seriesID, tier int) *openStep {
	if w.open == nil {
		w.open = map[seriesID]*[len(tiers)]openStep{}
	}
	if w.open[id] == nil {
		w.open[id] = new([len(tiers)]openStep)
	}
	return &w.open[id][tier]
}
