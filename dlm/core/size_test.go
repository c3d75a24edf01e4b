package core

import (
	"fmt"
	"runtime"
	"testing"
	"time"
)

// fill acquires n locks, one per resource, with 24-byte names like those of gfs2. It returns the
// bytes used per lock.
func fill(t testing.TB, s *Space, n int) (per float64) {
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	before := heap()
	name := make([]byte, 0, 24)
	for i := range n {
		name = fmt.Appendf(name[:0], "%8x%16x", i%5, i)
		if _, err := s.Lock(Request{Name: name, Mode: PR, Notify: true}); err != nil {
			t.Fatal(err)
		}
		s.Clear()
	}
	per = float64(heap()-before) / float64(n)
	runtime.KeepAlive(s)
	return per
}

// A million locks must take at most 256 bytes each, and only seconds to acquire.
func TestMillionLocks(t *testing.T) {
	s := alone(Config{Node: 1})
	start := time.Now()
	per := fill(t, s, 1_000_000)
	t.Logf("PROOF a million locks in %v, %.0f bytes each", time.Since(start).Round(time.Millisecond), per)
	if per > 256 {
		t.Errorf("%.0f bytes a lock", per)
	}
}

// cycle acquires a lock, converts it with a value block, hands it to another client and releases
// it. This is the typical workload of a busy lockspace.
func cycle(s *Space, name, value []byte) {
	a, _ := s.Lock(Request{Name: name, Mode: EX, Flags: ValBlk, Notify: true})
	b, _ := s.Lock(Request{Name: name, Mode: PR, Flags: ValBlk})
	_ = s.Convert(a, Request{Mode: NL, Flags: ValBlk, Value: value})
	_ = s.Unlock(a, 0, nil)
	_ = s.Unlock(b, 0, nil)
	s.Clear()
}

func TestNoAllocations(t *testing.T) {
	s := alone(Config{Node: 1})
	name, value := []byte("       2              17"), make([]byte, 32)
	n := 0
	per := testing.AllocsPerRun(10_000, func() {
		n++
		name[23] = 'a' + byte(n%16)
		cycle(s, name, value)
		if n%100 == 0 {
			s.Sweep()
		}
	})
	if per != 0 {
		t.Errorf("%v allocations for two locks", per)
	}
}

// pair returns a lockspace of two nodes with instant message delivery.
func pair(t testing.TB) (a, b *Space) {
	a, b = New(Config{Node: 1}), New(Config{Node: 2})
	for _, s := range []*Space{a, b} {
		if err := s.Start(1, []Member{{ID: 1}, {ID: 2}}); err != nil {
			t.Fatal(err)
		}
	}
	talk(a, b)
	return a, b
}

func talk(a, b *Space) {
	for len(a.Messages())+len(b.Messages()) > 0 {
		for _, s := range [][2]*Space{{a, b}, {b, a}} {
			for _, m := range s[0].Messages() {
				if err := s[1].Receive(m); err != nil {
					panic(err)
				}
			}
			s[0].Clear()
		}
	}
	a.Clear()
	b.Clear()
}

// remote acquires and releases a lock that the other node masters.
func remote(a, b *Space, name []byte) {
	id, _ := b.Lock(Request{Name: name, Mode: EX, Flags: ValBlk})
	talk(a, b)
	_ = b.Unlock(id, 0, nil)
	talk(a, b)
}

func TestNoAllocationsRemote(t *testing.T) {
	a, b := pair(t)
	name := []byte("       2              17")
	if _, err := a.Lock(Request{Name: name, Mode: NL}); err != nil {
		t.Fatal(err)
	}
	talk(a, b)
	if per := testing.AllocsPerRun(10_000, func() { remote(a, b, name) }); per != 0 {
		t.Errorf("%v allocations for a lock of another node", per)
	}
	if locks, _ := a.Len(); locks != 1 {
		t.Errorf("%d locks are left", locks)
	}
}

// BenchmarkRemote measures a lock and unlock with a remote master, without a network.
func BenchmarkRemote(b *testing.B) {
	one, two := pair(b)
	name := []byte("r")
	_, _ = one.Lock(Request{Name: name, Mode: NL})
	talk(one, two)
	b.ReportAllocs()
	for range b.N {
		remote(one, two, name)
	}
}

// BenchmarkLock measures an uncontended lock and unlock.
func BenchmarkLock(b *testing.B) {
	s := alone(Config{Node: 1})
	name := []byte("       2              17")
	b.ReportAllocs()
	for i := range b.N {
		name[20], name[21], name[22] = 'a'+byte(i&15), 'a'+byte(i>>4&15), 'a'+byte(i>>8&15)
		id, _ := s.Lock(Request{Name: name, Mode: EX})
		_ = s.Unlock(id, 0, nil)
		s.Clear()
	}
}

// BenchmarkConvert measures an up-conversion and a down-conversion.
func BenchmarkConvert(b *testing.B) {
	s := alone(Config{Node: 1})
	id, _ := s.Lock(Request{Name: []byte("r"), Mode: NL})
	b.ReportAllocs()
	for range b.N {
		_ = s.Convert(id, Request{Mode: EX})
		_ = s.Convert(id, Request{Mode: NL})
		s.Clear()
	}
}

// BenchmarkRecovery measures the recovery of the two surviving nodes after a master fails. One of
// them must send 100,000 locks to new masters. There is no network.
func BenchmarkRecovery(b *testing.B) {
	for range b.N {
		b.StopTimer()
		all := []*Space{New(Config{Node: 1}), New(Config{Node: 2}), New(Config{Node: 3})}
		change := func(gen uint64, spaces []*Space, members ...Member) {
			for _, s := range spaces {
				s.Stop()
			}
			for _, s := range spaces {
				if err := s.Start(gen, members); err != nil {
					b.Fatal(err)
				}
			}
			spread(b, all)
		}
		change(1, all, Member{ID: 1}, Member{ID: 2}, Member{ID: 3})
		for i := range 100_000 {
			name := fmt.Appendf(nil, "%8x%16x", i%5, i)
			for _, s := range all[:2] {
				if _, err := s.Lock(Request{Name: name, Mode: PR}); err != nil {
					b.Fatal(err)
				}
				spread(b, all)
			}
		}

		b.StartTimer()
		change(2, all[1:], Member{ID: 2}, Member{ID: 3})
		if !all[1].Running() || !all[2].Running() {
			b.Fatal("not running")
		}
	}
}

// spread delivers messages until none are left.
func spread(t testing.TB, all []*Space) {
	for again := true; again; {
		again = false
		for _, s := range all {
			for _, m := range s.Messages() {
				again = true
				if err := all[m.To-1].Receive(m); err != nil {
					t.Fatal(err)
				}
			}
			s.Clear()
		}
	}
}

// BenchmarkMemory reports the memory per lock with ten million locks.
func BenchmarkMemory(b *testing.B) {
	for range b.N {
		b.ReportMetric(fill(b, alone(Config{Node: 1}), 10_000_000), "B/lock")
	}
}
