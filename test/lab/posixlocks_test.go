package lab

import (
	"bufio"
	"fmt"
	"net"
	"sync"
	"time"
)

// lock makes each host take the given number of POSIX locks. A checker receives a report of each
// lock and verifies that no two conflict. pauses is how long the lock service may be down meanwhile.
func (f *sharedFS) lock(times int, pauses time.Duration) {
	f.t.Helper()
	ln, err := f.l.Net.Hub().Listen("tcp4", f.br.IP()+":0")
	if err != nil {
		f.t.Fatal(err)
	}
	defer ln.Close()
	j := &lockChecker{held: map[net.Conn]span{}}
	var all sync.WaitGroup
	all.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			all.Go(func() { j.hear(c) })
		}
	})
	var cmds []*Cmd
	begin := time.Now()
	for i, h := range f.hosts {
		cmds = append(cmds, h.Start(fmt.Sprintf("exec lablocks /mnt/g/locks %d %d %s", times, i, ln.Addr())))
	}
	for i, x := range cmds {
		if out, err := x.Wait(DefaultTimeout + pauses + time.Duration(times)*100*time.Millisecond); err != nil {
			f.t.Fatalf("%s locks: %v\n%s", f.hosts[i].cfg.Name, err, out)
		}
	}
	took := time.Since(begin)
	ln.Close()
	all.Wait()
	if j.had != times*len(f.hosts) {
		f.t.Errorf("the judge heard of %d locks, not %d", j.had, times*len(f.hosts))
	}
	for _, w := range j.wrong {
		f.t.Error(w)
	}
	f.step("%d POSIX locks, %.0f a second", j.had, float64(j.had)/took.Seconds())
}

// lockWhileWorkersDie takes POSIX locks until the locks worker of each host was killed the given number of times.
func (f *sharedFS) lockWhileWorkersDie(kills int) {
	f.t.Helper()
	var killers []*Cmd
	for _, h := range f.hosts {
		killers = append(killers, h.Start(fmt.Sprintf(`worker() { sed 's/.*"pid":\([0-9]*\).*/\1/' /run/blockhouse/locks.pid; }
			for i in $(seq %d); do
				end=$((SECONDS + 120))
				until dlm_tool ls 2>/dev/null | grep -q fs1; do [ $SECONDS -lt $end ] || exit 1; sleep 0.3; done
				sleep 1; pid=$(worker); kill -9 $pid || exit
				while [ "$(worker)" = $pid ] || [ -z "$(worker)" ]; do sleep 0.3; done
			done`, kills)))
	}
	for _, killer := range killers {
		for done := false; !done; {
			f.lock(60, time.Duration(kills)*10*time.Second) // the restart of a worker that keeps dying is delayed
			select {
			case <-killer.Done():
				done = true
			default:
			}
		}
		if out, err := killer.Wait(DefaultTimeout); err != nil {
			f.t.Fatalf("kill a locks worker: %v\n%s", err, out)
		}
	}
}

// lockChecker tracks the POSIX locks that their holders report (cmd/lablocks), and records conflicts.
type lockChecker struct {
	sync.Mutex
	held  map[net.Conn]span // at most one lock per connection
	had   int
	wrong []string
}

// span is a lock on the bytes from start up to end.
type span struct {
	kind       string
	start, end int
}

func (s span) excludes(o span) bool {
	return (s.kind == "w" || o.kind == "w") && s.start < o.end && o.start < s.end
}

func (j *lockChecker) hear(c net.Conn) {
	defer c.Close()
	for in := bufio.NewScanner(c); in.Scan(); {
		j.note(c, in.Text())
		if _, err := c.Write([]byte{'\n'}); err != nil {
			return
		}
	}
}

func (j *lockChecker) note(c net.Conn, line string) {
	j.Lock()
	defer j.Unlock()
	if line == "free" {
		delete(j.held, c)
		return
	}
	var s span
	if _, err := fmt.Sscan(line, &s.kind, &s.start, &s.end); err != nil {
		j.wrong = append(j.wrong, fmt.Sprintf("the judge hears %q: %v", line, err))
	}
	s.end += s.start
	for _, o := range j.held {
		if s.excludes(o) {
			j.wrong = append(j.wrong, fmt.Sprintf("%v is given while another host has %v", s, o))
		}
	}
	j.held[c] = s
	j.had++
}
