// Package watchdog drives the machine's watchdog. A watchdog is a timer in hardware or in the
// kernel (softdog) that resets the machine unless it is petted within its timeout. So a process
// that hangs, starves or dies causes a reset.
//
// The kernel allows only one process to open the device. If that process dies, the timer keeps
// running, and a successor that opens the device in time takes it over. Only Stop disarms the
// watchdog.
//
// Package node/core/selffence decides when to pet.
package watchdog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Errors. ErrNoWayOut means that the driver was loaded with nowayout, so only a reset stops the
// watchdog.
var (
	ErrDevice   = errors.New("no watchdog device")
	ErrTimeout  = errors.New("the driver does not support the timeout")
	ErrNoWayOut = errors.New("the driver does not allow the watchdog to be stopped (nowayout)")
)

// info is struct watchdog_info (linux/watchdog.h).
type info struct {
	options, firmware uint32
	identity          [32]byte
}

// Capability flags that a driver reports in info.options.
const (
	magicClose uint32 = 0x0100 // the watchdog stops only if "V" is written before the close
	alarmOnly  uint32 = 0x0400 // only notifies a management controller and does not reset
)

// The options of WDIOC_SETOPTIONS.
const (
	disable int32 = 1
	enable  int32 = 2
)

// Dog is an open, running watchdog. Its methods must not be called concurrently.
type Dog struct {
	f        *os.File
	identity string
	timeout  time.Duration
	noWayOut bool
	trigger  string // path of the SysRq trigger file
}

const sysrq = "/proc/sysrq-trigger"

// Open starts the watchdog or takes over a running one, and sets its timeout, which must be in
// whole seconds. From then on the machine is reset unless Pet is called in time.
func Open(path string, timeout time.Duration) (*Dog, error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("open watchdog: %w: %w", ErrDevice, err)
	}
	if st.Mode()&os.ModeCharDevice == 0 {
		return nil, fmt.Errorf("open watchdog: %w: %s is not a character device", ErrDevice, path)
	}
	if timeout < time.Second || timeout%time.Second != 0 {
		return nil, fmt.Errorf("open watchdog %s: %w: %v is not a whole number of seconds", path, ErrTimeout, timeout)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("open watchdog: %w", err)
	}
	d := &Dog{f: f, timeout: timeout, trigger: sysrq}
	if err := d.start(timeout); err != nil {
		// Opening the device has started the watchdog, and no caller will pet it, so stop it.
		return nil, errors.Join(fmt.Errorf("start watchdog %s: %w", path, err), d.Stop())
	}
	return d, nil
}

func (d *Dog) start(timeout time.Duration) error {
	var i info
	if err := d.ioctl(unix.WDIOC_GETSUPPORT, unsafe.Pointer(&i)); err != nil {
		return fmt.Errorf("%w: %w", ErrDevice, err)
	}
	d.identity = unix.ByteSliceToString(i.identity[:])
	if err := checkOptions(i.options); err != nil {
		return fmt.Errorf("%w: the driver %q %w; next: modprobe softdog", ErrDevice, d.identity, err)
	}
	want := int32(timeout / time.Second)
	got := want
	if err := d.ioctl(unix.WDIOC_SETTIMEOUT, unsafe.Pointer(&got)); err != nil {
		return fmt.Errorf("%w: %v: %w", ErrTimeout, timeout, err)
	}
	if got != want {
		return fmt.Errorf("%w: requested %v, but the driver set %d s", ErrTimeout, timeout, got)
	}
	// Disable the pretimeout. Some drivers panic the machine that long before the timeout (9 s for
	// hpwdt), so any short delay would trigger it. A driver without a pretimeout returns an error,
	// which is harmless.
	var none int32
	_ = d.ioctl(unix.WDIOC_SETPRETIMEOUT, unsafe.Pointer(&none))

	// No single way to detect nowayout works with every driver. Most drivers refuse to be disabled,
	// but some accept that and still fire when the device is closed.
	opt := disable
	d.noWayOut = errors.Is(d.ioctl(unix.WDIOC_SETOPTIONS, unsafe.Pointer(&opt)), unix.EBUSY) || noWayOut("/sys", d.identity)
	opt = enable
	if err := d.ioctl(unix.WDIOC_SETOPTIONS, unsafe.Pointer(&opt)); err != nil && !d.noWayOut {
		return fmt.Errorf("%w: enable: %w", ErrDevice, err)
	}
	return d.Pet()
}

// checkOptions returns an error if the driver cannot reset a machine whose clusterd has died.
func checkOptions(options uint32) error {
	switch {
	case options&alarmOnly != 0:
		return errors.New("only raises an alarm and never resets the machine")
	case options&magicClose == 0:
		return errors.New("stops the watchdog when the device is closed, even if clusterd crashes")
	}
	return nil
}

// noWayOut reports whether nowayout is set in sysfs, either as an attribute of the watchdog core or
// as a parameter of the driver's module.
func noWayOut(sys, identity string) bool {
	set := func(path string) bool {
		b, err := os.ReadFile(path)
		v := strings.TrimSpace(string(b))
		return err == nil && (v == "1" || v == "Y")
	}
	dirs, err := filepath.Glob(filepath.Join(sys, "class/watchdog/*"))
	if err != nil {
		return false
	}
	for _, d := range dirs {
		name, err := os.ReadFile(filepath.Join(d, "identity"))
		if err == nil && strings.TrimSpace(string(name)) == identity && set(filepath.Join(d, "nowayout")) {
			return true
		}
	}
	return identity == "IPMI" && set(filepath.Join(sys, "module/ipmi_watchdog/parameters/nowayout"))
}

func (d *Dog) ioctl(request uintptr, arg unsafe.Pointer) error {
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, d.f.Fd(), request, uintptr(arg)); e != 0 {
		return e
	}
	return nil
}

// Identity returns the name that the driver reports.
func (d *Dog) Identity() string { return d.identity }

// NoWayOut reports whether Stop will fail. If so, even a planned exit of the process resets the
// machine.
func (d *Dog) NoWayOut() bool { return d.noWayOut }

// Pet restarts the timeout.
func (d *Dog) Pet() error {
	var unused int32
	if err := d.ioctl(unix.WDIOC_KEEPALIVE, unsafe.Pointer(&unused)); err != nil {
		return fmt.Errorf("send watchdog keepalive: %w", err)
	}
	return nil
}

// Leave closes the device but leaves the watchdog running. The next user must open it within the
// timeout.
func (d *Dog) Leave() error { return d.f.Close() }

// Stop disarms the watchdog and closes the device, for a planned stop after which the machine keeps
// running. If Stop returns ErrNoWayOut, the timer is still running.
func (d *Dog) Stop() error {
	_, err := d.f.Write([]byte("V")) // the magic close
	err = errors.Join(err, d.f.Close())
	if d.noWayOut {
		err = errors.Join(err, ErrNoWayOut)
	}
	if err != nil {
		return fmt.Errorf("stop watchdog: %w", err)
	}
	return nil
}

// Way selects how End stops the machine.
type Way byte

// The ways to stop the machine, as magic SysRq keys (Documentation/admin-guide/sysrq.rst).
const (
	Reset Way = 'b' // immediately, without syncing
	Off   Way = 'o'
	Crash Way = 'c' // with a crash dump, if one is configured
)

// End stops this machine without syncing anything to disk. It returns only if the kernel refuses.
// The watchdog then resets the machine, because the caller must not pet it after End. That is why
// End is a method of Dog: without a running watchdog, the stop cannot be guaranteed.
//
// To power off, the kernel first shuts down its devices. Newer kernels also stop the watchdog
// before they wait for a disk that may never respond, and processes keep running in the meantime.
// So if the machine is still running after the watchdog's timeout, End resets it.
func (d *Dog) End(w Way) error {
	if err := d.triggerSysrq(w); err != nil {
		return err
	}
	if w != Off {
		return nil
	}
	time.Sleep(d.timeout)
	return d.triggerSysrq(Reset)
}

func (d *Dog) triggerSysrq(w Way) error {
	if err := os.WriteFile(d.trigger, []byte{byte(w)}, 0); err != nil {
		return fmt.Errorf("self-fence this machine through sysrq: %w", err)
	}
	return nil
}
