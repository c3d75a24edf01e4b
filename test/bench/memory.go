package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// resetPeakMemory sets the peak resident set size of each process to its current size.
func resetPeakMemory(pids []int) (err error) {
	for _, pid := range pids {
		err = errors.Join(err, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
	}
	return err
}

// memoryUse returns the sums of the processes' peak resident set sizes and of their proportional
// set sizes, in bytes.
func memoryUse(pids []int) (peak, proportional int64, err error) {
	for _, pid := range pids {
		a, errA := procBytes(fmt.Sprintf("/proc/%d/status", pid), "VmHWM")
		b, errB := procBytes(fmt.Sprintf("/proc/%d/smaps_rollup", pid), "Pss")
		peak, proportional, err = peak+a, proportional+b, errors.Join(err, errA, errB)
	}
	return peak, proportional, err
}

// procBytes returns the value of a line such as "Pss: 12 kB" in bytes.
func procBytes(path, key string) (int64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	_, value, _ := strings.Cut(string(text), "\n"+key+":")
	var kib int64
	if _, err := fmt.Sscan(value, &kib); err != nil {
		return 0, fmt.Errorf("read %s in %s: %w", key, path, err)
	}
	return kib << 10, nil
}
