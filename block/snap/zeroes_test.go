package snap

import "testing"

// Small writes to holes take no space in the log, and the snapshot survives a power cut.
func TestWritesToHolesAreNotLogged(t *testing.T) {
	check(t, "writes to holes", func() {
		r := newRig(1, 64*BlockSize, 512)
		must(r.take(1))
		for blk := int64(0); blk < 64; blk += 2 {
			r.write(blk*BlockSize, 512)
		}
		pages := r.head.Load().out.Load().next.Load()
		require(pages == 0, "the log has %d pages", pages)
		must(r.Flush(bg))
		next := r.cutPower()
		r.finish()
		next.start().verify().finish()
	})
}
