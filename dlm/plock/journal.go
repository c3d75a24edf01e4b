package plock

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/plockrelay"
)

// maxJournal is the number of appended bytes after which the journal is compacted.
const maxJournal = 4 << 20

// positionRecord ends the compacted part of a journal. Its Owner, Start and End are the fields of a plockrelay.Position,
// which each later record advances. Release 0.4.0 ignores this record, and drops it when it compacts the journal.
const positionRecord RecordKind = 'p'

// journal is the file of records from which the next process restores a Core.
type journal struct {
	path string
	log  *zap.Logger

	file       *os.File
	out        io.Writer // out appends to file
	written    int64     // bytes appended since the last compaction
	incomplete bool      // a write has failed, so records are missing until the next compaction
	at         plockrelay.Position
}

// restore applies the records to c. It returns the last answer since the last compaction, or nil.
func (j *journal) restore(c *Core) (lastAnswer []byte, _ error) {
	b, err := os.ReadFile(j.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("restore POSIX locks from the journal: %w", err)
	}
	for r := range slices.Chunk(b, 1+InfoLen) {
		if len(r) < 1+InfoLen {
			break // torn write by a killed process; nothing has acted on it
		}
		i, err := ParseInfo(r[1:])
		if err != nil {
			return nil, fmt.Errorf("restore POSIX locks from the journal %s: %w", j.path, err)
		}
		kind := RecordKind(r[0])
		if kind == positionRecord {
			j.at, lastAnswer = plockrelay.Position{Keeper: i.Owner, Requests: i.Start, Answers: i.End}, nil
			continue
		}
		j.count(kind)
		if kind == Answered {
			lastAnswer = r[1:]
		}
		c.Restore(Record{kind, i})
	}
	return lastAnswer, nil
}

func (j *journal) count(kind RecordKind) {
	switch kind {
	case Asked:
		j.at.Requests++
	case Answered:
		j.at.Answers++
	case Owned:
	}
}

func (j *journal) append(r Record) {
	j.count(r.Kind)
	if j.incomplete {
		return
	}
	n, err := j.out.Write(r.Append(append(make([]byte, 0, 1+InfoLen), byte(r.Kind))))
	j.written += int64(n)
	j.fail(err)
}

// fail reports the first error of a series.
func (j *journal) fail(err error) {
	if err != nil && !j.incomplete {
		j.incomplete = true
		j.log.Error("cannot write the journal of POSIX locks; this node must be fenced if the locks worker exits",
			zap.Error(err))
	}
}

// compactIfDue compacts a journal that is long or incomplete. All output of c must have been delivered.
func (j *journal) compactIfDue(c *Core) {
	if j.incomplete || j.written > maxJournal {
		j.fail(j.compact(c))
	}
}

// compact replaces the journal with one that contains only the state of c.
func (j *journal) compact(c *Core) error {
	var b []byte
	for _, r := range append(c.Records(), Record{positionRecord, Info{Owner: j.at.Keeper, Start: j.at.Requests, End: j.at.Answers}}) {
		b = r.Append(append(b, byte(r.Kind)))
	}
	f, err := durable.CreateVia(j.path+".new", j.path, func(f *os.File) error {
		_, err := f.Write(b)
		return err
	})
	if err != nil {
		return fmt.Errorf("rewrite the POSIX lock journal: %w", err)
	}
	if j.file != nil {
		_ = j.file.Close()
	}
	j.file, j.out, j.written, j.incomplete = f, appender(f), 0, false
	return nil
}

// appender returns the cheapest writer for f. A write that can wait for a disk must not hold up the other goroutines.
func appender(f *os.File) io.Writer {
	var stat unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &stat) == nil && stat.Type == unix.TMPFS_MAGIC {
		return plockrelay.Raw(f)
	}
	return f
}
