package lab

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// cpuUse counts the running guests on each CPU of the host.
//
// A guest has one virtual CPU, and each of its system calls switches between two host processes. If
// those are on different CPUs, each switch costs an interrupt and a wait behind other processes.
// Every guest is therefore pinned to one CPU.
type cpuUse struct {
	mu     sync.Mutex
	guests map[int]int
}

var cpus = cpuUse{guests: map[int]int{}}

// take returns the permitted CPU with the fewest guests, and counts one more until release is called.
func (u *cpuUse) take() (cpu int, release func(), err error) {
	var permitted unix.CPUSet
	if err := unix.SchedGetaffinity(0, &permitted); err != nil {
		return 0, nil, fmt.Errorf("read the CPU affinity: %w", err)
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	cpu = -1
	for i := 0; permitted.Count() > 0; i++ {
		if permitted.IsSet(i) && (cpu < 0 || u.guests[i] < u.guests[cpu]) {
			cpu = i
		}
		permitted.Clear(i)
	}
	u.guests[cpu]++
	return cpu, func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.guests[cpu]--
	}, nil
}
