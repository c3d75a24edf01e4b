package journal

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Salvage replays journal n although its block map is damaged, and reports whether it was dirty. It writes nothing
// unless the whole log and the blocks that follow the head can still be found. It does not mark the journal
// clean, so the caller must replace the journal before it changes anything else.
func Salvage(dev Device, f *fs.FS, n int) (dirty bool, err error) {
	j, err := openJournal(f, n, true)
	if err != nil {
		return false, err
	}
	h, err := j.Head()
	if err == nil {
		err = j.confirmHead(h)
	}
	if err != nil || h.Clean() {
		return false, err
	}
	if _, err := j.Replay(h, func(uint64, []byte) error { return nil }); err != nil {
		return true, err
	}
	defer f.Drop()
	_, err = j.replayTo(dev, h)
	return true, err
}

// confirmHead returns an error if a newer header than h may be among the unmapped blocks. A replay up to h would then
// overwrite blocks with outdated copies. The log is a ring, so h is the head if the next header is an older one.
func (j *Journal) confirmHead(h Head) error {
	for at := j.next(h.Blkno, 1); ; at = j.next(at, 1) {
		b, err := j.read(at)
		if err != nil {
			return fmt.Errorf("journal %d: find the head: %w", j.N, err)
		}
		if ondisk.TypeOf(b) == ondisk.TypeLH && ondisk.LogHeaderOK(b, at) { // h itself ends the search at the latest
			return nil
		}
	}
}
