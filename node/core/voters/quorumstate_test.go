package voters

import (
	"testing"
	"time"
)

// Lease renewals read this state, so readers must not block while the file is written.
func TestReadersDoNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	st, err := Load(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	writing, done := make(chan struct{}), make(chan struct{})
	written := make(chan error)
	go func() {
		written <- st.Update(func(s *QuorumState) { s.Version = 2; writing <- struct{}{}; <-done })
	}()
	<-writing
	read := make(chan uint64)
	go func() { read <- st.Get().Version }()
	select {
	case v := <-read:
		if v != 0 {
			t.Errorf("seen before it is written: %d", v)
		}
	case <-time.After(time.Minute):
		t.Fatal("readers wait for the disk")
	}

	close(done)
	if err := <-written; err != nil || st.Get().Version != 2 {
		t.Errorf("lost: %d, %v", st.Get().Version, err)
	}
}
