// Package vdsoclock lets the processes of a user-mode Linux guest read CLOCK_MONOTONIC without a
// system call, as they do on a real server.
//
// The vDSO of user-mode Linux only makes the system call, which costs two context switches of the
// host. The Go scheduler reads that clock so often that these would be most of clusterd's system
// calls. All processes share one page of the vDSO, so this package adds code to that page which
// computes the time from the processor's time stamp counter.
//
// The kernel's timers and all other clocks are unchanged. That includes CLOCK_BOOTTIME, on which
// the leases depend.
package vdsoclock

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// calibration is long enough to make the clock lose only about 20 microseconds in a second.
	// Adjust adds the lost time in one step, and a larger step would end a sleep noticeably early.
	calibration = 2 * time.Second
	// maxLead is exceeded if the host is suspended or slows its clock, or if the counter changes its rate.
	maxLead = time.Second
)

// systemCall is the whole clock_gettime of user-mode Linux.
var systemCall = []byte{
	0xb8, 0xe4, 0, 0, 0, // mov eax, SYS_clock_gettime
	0x0f, 0x05, // syscall
	0xc3, // ret
}

// fromCounter computes (counter * scale >> 32) + offset for CLOCK_MONOTONIC. It is followed by
// systemCall for the other clocks, and then by scale and offset. A process that is preempted in
// this code still gets a valid time, because only the offset changes, and it only grows.
var fromCounter = []byte{
	0x83, 0xff, 0x01, // cmp edi, CLOCK_MONOTONIC
	0x75, 0x33, // jne systemCall
	0x0f, 0xae, 0xe8, // lfence
	0x0f, 0x31, // rdtsc
	0x48, 0xc1, 0xe2, 0x20, // shl rdx, 32
	0x48, 0x09, 0xd0, // or rax, rdx
	0x48, 0xf7, 0x25, 0x28, 0, 0, 0, // mul qword [scale]
	0x48, 0x0f, 0xac, 0xd0, 0x20, // shrd rax, rdx, 32
	0x48, 0x03, 0x05, 0x24, 0, 0, 0, // add rax, [offset]
	0x31, 0xd2, // xor edx, edx
	0xb9, 0x00, 0xca, 0x9a, 0x3b, // mov ecx, 1000000000
	0x48, 0xf7, 0xf1, // div rcx
	0x48, 0x89, 0x06, // mov [rsi], rax
	0x48, 0x89, 0x56, 0x08, // mov [rsi+8], rdx
	0x31, 0xc0, // xor eax, eax
	0xc3, // ret
}

// The vDSO fills only the beginning of its page, so the additions go to the end.
const (
	pageSize = 4096
	offsetAt = pageSize - 8
	codeAt   = offsetAt - 8 - 64
)

// Clock is the installed clock. It runs slightly too slowly, so Adjust only has to move it forward.
type Clock struct {
	memory *os.File
	page   int64 // page is the physical address of the vDSO.
	scale  uint64
	offset int64
}

// Install measures the rate of the counter, and then switches all processes to the new clock. It works
// once for each boot. It returns nil and no error if the kernel is not user-mode Linux.
func Install() (*Clock, error) {
	if info, err := os.ReadFile("/proc/cpuinfo"); err != nil || !bytes.Contains(info, []byte("User Mode Linux")) {
		return nil, err
	}
	entry, page, err := findEntry()
	if err != nil {
		return nil, err
	}
	memory, err := os.OpenFile("/dev/mem", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	first := bestSample()
	time.Sleep(calibration)
	last := bestSample()
	c := &Clock{memory: memory, page: page, scale: scaleBetween(first, last)}
	c.offset = last.kernel - c.scaled(last.after)
	code := slices.Concat(fromCounter, systemCall)
	code = binary.LittleEndian.AppendUint64(code, c.scale)
	code = binary.LittleEndian.AppendUint64(code, uint64(c.offset))
	// The jump replaces exactly one instruction, so a process may be anywhere in systemCall.
	jump := binary.LittleEndian.AppendUint32([]byte{0xe9}, uint32(codeAt-(entry+5)))
	if err = c.write(codeAt, code); err == nil {
		err = c.write(entry, jump)
	}
	if err != nil {
		return nil, errors.Join(err, memory.Close())
	}
	return c, nil
}

// Adjust makes up for the time that the clock has lost. After an error, the clock is permanently wrong.
func (c *Clock) Adjust() error {
	s := takeSample()
	if ahead := time.Duration(c.scaled(s.before) + c.offset - s.kernel); ahead > maxLead {
		return fmt.Errorf("the time stamp counter is %v ahead; the host was suspended, or has slowed its clock", ahead)
	}
	c.offset = max(c.offset, s.kernel-c.scaled(s.after))
	return c.write(offsetAt, binary.LittleEndian.AppendUint64(nil, uint64(c.offset)))
}

// scaled converts a value of the counter to nanoseconds, as fromCounter does.
func (c *Clock) scaled(count uint64) int64 {
	high, low := bits.Mul64(count, c.scale)
	return int64(high<<32 | low>>32)
}

// write changes the vDSO. The guest has one processor, so no process sees half of a write.
func (c *Clock) write(at int, data []byte) error {
	_, err := c.memory.WriteAt(data, c.page+int64(at))
	return err
}

// findEntry returns the position of systemCall in the vDSO, and the physical address of the vDSO.
func findEntry() (entry int, page int64, err error) {
	vector, err := unix.Auxv()
	if err != nil {
		return 0, 0, err
	}
	const vdsoAddress = 33 // AT_SYSINFO_EHDR
	i := slices.IndexFunc(vector, func(pair [2]uintptr) bool { return pair[0] == vdsoAddress })
	if i < 0 {
		return 0, 0, errors.New("the kernel has no vDSO")
	}
	address := int64(vector[i][1])
	image, err := readAt("/proc/self/mem", address, pageSize)
	if err != nil {
		return 0, 0, err
	}
	if entry = bytes.Index(image[:codeAt], systemCall); entry < 0 {
		return 0, 0, errors.New("the vDSO has an unknown clock_gettime")
	}
	mapping, err := readAt("/proc/self/pagemap", address/pageSize*8, 8)
	if err != nil {
		return 0, 0, err
	}
	const frameMask = 1<<55 - 1
	return entry, int64(binary.LittleEndian.Uint64(mapping)&frameMask) * pageSize, nil
}

func readAt(path string, at int64, size int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, size)
	_, err = f.ReadAt(data, at)
	return data, err
}

// sample is a reading of the kernel's clock between two readings of the counter.
type sample struct {
	before, after uint64
	kernel        int64
}

func takeSample() sample {
	var now unix.Timespec
	before := counter()
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // a real system call, which cannot fail for this clock
	return sample{before: before, after: counter(), kernel: now.Nano()}
}

// scaleBetween returns the nanoseconds per count, times 2^32. It errs toward a smaller value.
func scaleBetween(first, last sample) uint64 {
	elapsed := uint64(last.kernel - first.kernel)
	scale, _ := bits.Div64(elapsed>>32, elapsed<<32, last.after-first.before)
	return scale
}

// bestSample returns a sample during which the guest was most likely not interrupted.
func bestSample() sample {
	best := takeSample()
	for range 20 {
		if s := takeSample(); s.after-s.before < best.after-best.before {
			best = s
		}
	}
	return best
}
