package storage

// refusedWrites describes the writes to a volume that have failed because its disk was full.
type refusedWrites struct {
	count uint64
	last  int64 // Unix time at which count last changed
}

// findRefusedWrites makes the loop check the volumes that have refused a write since the last call.
func (w *worker) findRefusedWrites() {
	next := map[string]refusedWrites{}
	for id, count := range w.srv.NoSpace() {
		next[id] = w.refused[id]
		if count != next[id].count {
			next[id] = refusedWrites{count, w.clock.Wall().Unix()}
			w.checkVolume(id)
		}
	}
	w.refused = next
}
