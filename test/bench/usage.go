package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// usage is the work of a cluster's processes.
type usage struct {
	cpu     float64 // in seconds
	bytes   float64 // written to files and sockets
	seconds float64 // the time that has passed
}

func (u usage) scaled(f float64) usage { return usage{u.cpu * f, u.bytes * f, u.seconds * f} }
func (u usage) minus(o usage) usage {
	return usage{u.cpu - o.cpu, u.bytes - o.bytes, u.seconds - o.seconds}
}

// processes returns the PIDs of the control processes and the storage workers.
func (c *cluster) processes() []int {
	pids := c.workers()
	for _, cmd := range c.cmds {
		pids = append(pids, cmd.Process.Pid)
	}
	return pids
}

// meter returns the work that the processes, and the children that they have waited for, do while f runs.
func (c *cluster) meter(f func() error) (usage, error) {
	pids, began := c.processes(), time.Now()
	before, err := usageOf(pids)
	if err != nil {
		return usage{}, err
	}
	failure := f()
	after, err := usageOf(pids)
	after.seconds = time.Since(began).Seconds()
	return after.minus(before), errors.Join(failure, err)
}

// usageOf returns the work of some processes since their start.
func usageOf(pids []int) (u usage, _ error) {
	for _, pid := range pids {
		own, errOwn := cpuTime(pid)
		children, errChildren := childrenCPUTime(pid)
		counters, errCounters := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
		var read, written float64
		_, err := fmt.Sscanf(string(counters), "rchar: %f\nwchar: %f", &read, &written)
		if err := errors.Join(errOwn, errChildren, errCounters, err); err != nil {
			return u, fmt.Errorf("read the counters of pid %d: %w", pid, err)
		}
		u.cpu, u.bytes = u.cpu+(own+children).Seconds(), u.bytes+written
	}
	return u, nil
}

// childrenCPUTime returns the sum of the fields cutime and cstime in proc_pid_stat(5).
func childrenCPUTime(pid int) (time.Duration, error) {
	const tick = 10 * time.Millisecond
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // the first is field 3
	user, errUser := strconv.Atoi(fields[16-3])
	system, errSystem := strconv.Atoi(fields[17-3])
	return time.Duration(user+system) * tick, errors.Join(errUser, errSystem)
}
