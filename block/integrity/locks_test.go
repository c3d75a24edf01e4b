package integrity

import (
	"testing"
	"testing/synctest"
)

// A writer waits for every reader of its range, and later readers do not overtake it.
func TestUnitLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q unitLocks
		readers := []*unitLock{{first: 0, end: 8}, {first: 4, end: 12}}
		if !q.tryLock(readers[0]) || !q.tryLock(readers[1]) || !q.tryLock(&unitLock{first: 12, end: 5000, write: true}) {
			t.Fatal("requests that do not conflict must wait")
		}
		writer, granted := &unitLock{first: 7, end: 9, write: true}, make(chan bool, 1)
		go func() { q.lock(writer); granted <- true }()
		for _, reader := range readers {
			if synctest.Wait(); len(granted) > 0 {
				t.Fatal("the writer shares its range with a reader")
			}
			if q.tryLock(&unitLock{first: 8, end: 9}) {
				t.Fatal("a reader overtakes the writer")
			}
			q.unlock(reader)
		}
		<-granted
		if q.unlock(writer); !q.tryLock(&unitLock{first: 0, end: 12, write: true}) {
			t.Error("the range stays locked")
		}
	})
}
