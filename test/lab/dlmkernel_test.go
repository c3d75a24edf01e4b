package lab

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/test/internal/lockprog"
)

// kernelLocks is a lockspace that the kernels of two guests share. Its membership never changes, so
// it needs no daemon.
type kernelLocks struct {
	t      *testing.T
	guests []*Guest
	runs   int // number of lock programs run so far
	ln     net.Listener
	echoes [2]*kernelLock // one per node, on a resource that the other node masters
}

const kernelSpace = "judge"

// newKernelLocks boots the guests.
func newKernelLocks(t *testing.T, lifetime time.Duration) *kernelLocks {
	t.Helper()
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	l.Build("./test/lab/cmd/labdev")
	var configs []Config
	for n := 1; n <= 2; n++ {
		ip := fmt.Sprintf("10.99.0.1%d", n)
		configs = append(configs, Config{
			Name: fmt.Sprint("n", n), MemMB: 256, Links: []Link{{br, ip + "/24"}}, Modules: []string{"configfs", "dlm"},
			Lifetime: lifetime,
		})
		addr := make([]byte, 128) // struct sockaddr_storage
		addr[0] = unix.AF_INET
		copy(addr[4:], net.ParseIP(ip).To4())
		if err := os.WriteFile(filepath.Join(l.Share, fmt.Sprint("addr", n)), addr, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	k := &kernelLocks{t: t, guests: l.Boot(configs...)}
	var err error
	if k.ln, err = l.Net.Hub().Listen("tcp4", br.IP()+":9999"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.ln.Close() })
	k.join()
	k.listen()
	return k
}

// join creates the lockspace as dlm_controld would.
func (k *kernelLocks) join() {
	k.t.Helper()
	var all sync.WaitGroup
	for i, g := range k.guests {
		g.MustRun(fmt.Sprintf(`mount -t configfs none /sys/kernel/config 2>/dev/null || true
cd /sys/kernel/config/dlm; mkdir cluster; cd cluster
echo %s >cluster_name
echo 1000000 >toss_secs # resources without locks are not forgotten
for n in 1 2; do
	mkdir comms/$n; echo $n >comms/$n/nodeid; cat /lab/addr$n >comms/$n/addr
	mkdir -p spaces/%[1]s/nodes/$n; echo $n >spaces/%[1]s/nodes/$n/nodeid
done
echo 1 >comms/%[2]d/local`, kernelSpace, i+1))
		control := k.open(i+1, "dlm-control")
		all.Go(func() { // the write returns when all nodes have joined
			b := header(4)
			b = append(append(b, make([]byte, 8)...), kernelSpace...)
			n, err := control.write(append(b, make([]byte, 104)...))
			if err = errors.Join(err, control.close()); n < 0 || err != nil {
				k.t.Errorf("node %d makes the lockspace: %d, %v", i+1, n, err)
			}
		})
	}
	id := crc32.ChecksumIEEE([]byte("dlm:ls:" + kernelSpace + "\x00"))
	for _, g := range k.guests {
		g.MustRun(fmt.Sprintf(`cd /sys/kernel/dlm; until [ -e %s/event_done ]; do sleep 0.02; done; cd %[1]s
echo %d >id; echo 1 >control; echo 0 >event_done`, kernelSpace, id))
	}
	all.Wait()
	if k.t.Failed() {
		k.t.FailNow()
	}
}

// device is a device that a process in a guest has open. See cmd/labdev.
type device struct {
	net.Conn
	cmd  *Cmd
	asks []byte // requests that have not been sent yet
}

// patience is how long the kernel may take to respond.
const patience = time.Minute

func (k *kernelLocks) open(node int, name string) *device {
	k.t.Helper()
	d := &device{cmd: k.guests[node-1].Start(fmt.Sprintf("exec labdev /dev/%s %s", name, k.ln.Addr()))}
	if err := k.ln.(*net.TCPListener).SetDeadline(time.Now().Add(patience)); err != nil {
		k.t.Fatal(err)
	}
	var err error
	if d.Conn, err = k.ln.Accept(); err != nil {
		k.t.Fatalf("open %s on node %d: %v\n%s", name, node, err, d.cmd.Output())
	}
	k.t.Cleanup(func() { d.Conn.Close() })
	return d
}

// ask queues a request for cmd/labdev. Queued requests are sent together.
func (d *device) ask(what byte, size int, data []byte) {
	d.asks = append(binary.BigEndian.AppendUint32(append(d.asks, what), uint32(size)), data...)
}

func (d *device) send() error {
	_, err := d.Write(d.asks)
	d.asks = d.asks[:0]
	return err
}

// answer sends the queued requests, and returns the result of the next request and any data that it
// read.
func (d *device) answer(reads bool) (int, []byte, error) {
	if err := errors.Join(d.send(), d.SetReadDeadline(time.Now().Add(patience))); err != nil {
		return 0, nil, err
	}
	var b [4]byte
	if _, err := io.ReadFull(d, b[:]); err != nil {
		return 0, nil, fmt.Errorf("%w; %s", err, d.cmd.Output())
	}
	n := int(int32(binary.BigEndian.Uint32(b[:])))
	if !reads || n <= 0 {
		return n, nil, nil
	}
	data := make([]byte, n)
	_, err := io.ReadFull(d, data)
	return n, data, err
}

func (d *device) write(b []byte) (int, error) {
	d.ask('w', len(b), b)
	n, _, err := d.answer(false)
	return n, err
}

// close closes the device, which the kernel's lock manager treats as the exit of the process.
func (d *device) close() error {
	defer d.Conn.Close()
	d.ask('c', 0, nil)
	_, _, err := d.answer(false)
	return err
}

// header returns the start of a struct dlm_write_request (include/uapi/linux/dlm_device.h) in this
// machine's native layout.
func header(command byte) []byte {
	var b []byte
	for _, v := range []uint32{6, 0, 0} {
		b = binary.NativeEndian.AppendUint32(b, v)
	}
	return append(b, command, 1, 0, 0)
}

// The kernel returns these values to distinguish the callbacks. A normal client passes function
// pointers instead.
const (
	completed = 1
	blocking  = 2
)

// lockRequest encodes a struct dlm_write_request with dlm_lock_params. tell is the blocking
// callback: the constant blocking, or 0 for none.
func lockRequest(command byte, id uint32, s *lockprog.Step, tell uint64) []byte {
	b := append(header(command), byte(s.Mode), byte(len(s.Name)), 0, 0)
	b = binary.NativeEndian.AppendUint32(b, uint32(s.Flags))
	b = binary.NativeEndian.AppendUint32(b, id)
	b = append(b, make([]byte, 4+8+8)...)
	who := uint64(s.Lock + 1)
	for _, v := range []uint64{who, completed, who, tell, who} {
		b = binary.NativeEndian.AppendUint64(b, v)
	}
	value := make([]byte, lockprog.ValueLen)
	copy(value, s.Value)
	return append(append(b, value...), s.Name...)
}

// resultLen is the maximum size of a struct dlm_lock_result, including its value block.
const resultLen = 72 + lockprog.ValueLen

// event decodes a struct dlm_lock_result.
func event(b []byte) (lockprog.Event, error) {
	if len(b) < 72 {
		return lockprog.Event{}, fmt.Errorf("the kernel sends %d bytes", len(b))
	}
	e := lockprog.Event{Lock: int(binary.NativeEndian.Uint64(b[24:])) - 1}
	if binary.NativeEndian.Uint64(b[16:]) == blocking {
		e.Wanted = core.Mode(b[64])
		return e, nil
	}
	status := int32(binary.NativeEndian.Uint32(b[40:]))
	switch status {
	case 0:
		e.Status = core.Granted
	case -int32(unix.EAGAIN):
		e.Status = core.Again
	case -int32(unix.EDEADLK):
		e.Status = core.Deadlock
	case -0x10001:
		e.Status = core.Cancelled
	case -0x10002:
		e.Status = core.Unlocked
	default:
		return e, fmt.Errorf("lock %d ends with %d", e.Lock, status)
	}
	e.Marks = core.Marks(b[48])
	if at := binary.NativeEndian.Uint32(b[68:]); at != 0 {
		e.Value = bytes.Clone(b[at:])
	}
	return e, nil
}

// kernelLock is the only lock of its process.
type kernelLock struct {
	*device
	id   uint32
	step lockprog.Step
}

// lock takes a lock in a new process.
func (k *kernelLocks) lock(node int, name string, mode core.Mode, f core.Flags) *kernelLock {
	k.t.Helper()
	l := &kernelLock{device: k.open(node, "dlm_"+kernelSpace)}
	l.step = lockprog.Step{Name: name, Mode: mode, Flags: f}
	id, err := l.write(lockRequest(1, 0, &l.step, 0))
	if err == nil && id <= 0 {
		err = syscall.Errno(-id)
	}
	if err == nil {
		l.ask('p', 0, nil)
		l.ask('r', resultLen, nil)
		_, err = l.granted()
	}
	if err != nil {
		k.t.Fatalf("lock %s on node %d: %v", name, node, err)
	}
	l.id, l.step.Name = uint32(id), ""
	return l
}

// granted receives the results of the queued poll and read, and returns the event. It returns an
// error unless the lock was granted.
func (l *kernelLock) granted() (lockprog.Event, error) {
	_, _, err := l.answer(false)
	_, b, bad := l.answer(true)
	if err := errors.Join(err, bad); err != nil {
		return lockprog.Event{}, err
	}
	e, err := event(b)
	if err == nil && e.Status != core.Granted {
		err = errors.New(e.String())
	}
	return e, err
}

// begin requests a conversion to another mode, and converted waits for it.
func (l *kernelLock) begin(mode core.Mode, f core.Flags, value []byte) {
	l.step.Mode, l.step.Flags, l.step.Value = mode, f|core.ConvertOp, value
	b := lockRequest(1, l.id, &l.step, 0)
	l.ask('w', len(b), b)
	l.ask('p', 0, nil)
	l.ask('r', resultLen, nil)
}

func (l *kernelLock) converted() (lockprog.Event, error) {
	n, _, err := l.answer(false)
	if n < 0 {
		err = syscall.Errno(-n)
	}
	if err != nil {
		return lockprog.Event{}, err
	}
	return l.granted()
}

// listen takes an echo lock on each node, whose conversions the other node handles. Messages
// between two nodes are ordered, so the response to a conversion arrives after all earlier
// messages.
func (k *kernelLocks) listen() {
	k.t.Helper()
	k.lock(1, "echo of 1", core.NL, 0)
	k.lock(2, "echo of 2", core.NL, 0)
	k.echoes = [2]*kernelLock{k.lock(1, "echo of 2", core.NL, 0), k.lock(2, "echo of 1", core.NL, 0)}
}

// settle waits until the operations that a node has started are complete. The first echo follows
// the lookup of a new resource's master, and the second follows the messages that result from that
// lookup.
func (k *kernelLocks) settle(node int) error {
	modes := []core.Mode{core.CR, core.PR, core.NL}
	for _, m := range modes {
		k.echoes[node-1].begin(m, 0, nil)
	}
	for range modes {
		if _, err := k.echoes[node-1].converted(); err != nil {
			return fmt.Errorf("the echo on node %d: %w", node, err)
		}
	}
	return nil
}

// kernelProgram is a lock program that runs on the kernels.
type kernelProgram struct {
	*kernelLocks
	processes [lockprog.Processes]*device
	ids       map[int]uint32
}

func (k *kernelLocks) begin() *kernelProgram {
	k.t.Helper()
	k.runs++
	p := &kernelProgram{kernelLocks: k, ids: map[int]uint32{}}
	for i := range p.processes {
		p.processes[i] = k.open(lockprog.Node(i), "dlm_"+kernelSpace)
	}
	return p
}

// end stops the processes and purges their orphaned locks.
func (p *kernelProgram) end() {
	p.t.Helper()
	for _, d := range p.processes {
		if err := d.close(); err != nil {
			p.t.Error(err)
		}
	}
	for i, l := range p.echoes {
		n, err := l.write(purge())
		if err = errors.Join(err, p.settle(i+1)); n < 0 || err != nil {
			p.t.Errorf("purge node %d: %d, %v", i+1, n, err)
		}
	}
}

// purge returns a struct dlm_write_request that removes the orphaned locks of all processes on the
// node.
func purge() []byte { return append(header(6), make([]byte, 104)...) }

// Do implements lockprog.Manager.
func (p *kernelProgram) Do(s lockprog.Step) ([]lockprog.Event, error) {
	d := p.processes[s.Process]
	var b []byte
	switch s.Op {
	case lockprog.Lock, lockprog.Adopt:
		s.Name = p.name(s.Name)
		b = lockRequest(1, 0, &s, blocking)
	case lockprog.Convert:
		b = lockRequest(1, p.ids[s.Lock], &s, blocking)
	case lockprog.Unlock, lockprog.Cancel:
		b = lockRequest(2, p.ids[s.Lock], &s, blocking)
	case lockprog.Exit:
		if err := d.close(); err != nil {
			return nil, err
		}
		p.processes[s.Process] = p.open(lockprog.Node(s.Process), "dlm_"+kernelSpace)
	case lockprog.Purge:
		b = purge()
	}
	var refused error
	if b != nil {
		n, err := d.write(b)
		if err != nil {
			return nil, err
		}
		switch {
		case n >= 0 && (s.Op == lockprog.Lock || s.Op == lockprog.Adopt):
			p.ids[s.Lock] = uint32(n)
		case n >= 0:
		case -n == int(unix.EINVAL):
			refused = core.ErrInvalid
		case -n == int(unix.EBUSY):
			refused = core.ErrBusy
		case -n == int(unix.ENOENT):
			refused = core.ErrNotFound
		case -n == int(unix.EAGAIN):
			refused = core.ErrOtherMode
		default:
			return nil, syscall.Errno(-n)
		}
	}
	if err := p.settle(lockprog.Node(s.Process)); err != nil {
		return nil, err
	}
	events, err := p.told()
	return events, errors.Join(err, refused)
}

// name returns a resource name that is unique to this program, because the kernel keeps the
// resources of earlier programs.
func (p *kernelProgram) name(s string) string { return fmt.Sprintf("%d:%s", p.runs, s) }

// nudge takes and releases a lock on a resource, and returns the events that the processes receive
// as a result.
func (p *kernelProgram) nudge(resource string, node int) ([]lockprog.Event, error) {
	l := &kernelLock{device: p.echoes[node-1].device}
	s := lockprog.Step{Name: p.name(resource), Mode: core.NL, Flags: core.Expedite}
	id, err := l.write(lockRequest(1, 0, &s, 0))
	if err == nil && id > 0 {
		l.ask('p', 0, nil)
		l.ask('r', resultLen, nil)
		_, err = l.granted()
	}
	if err == nil && id <= 0 {
		err = syscall.Errno(-id)
	}
	if err != nil {
		return nil, fmt.Errorf("a lock on %s: %w", s.Name, err)
	}
	b := lockRequest(2, uint32(id), &lockprog.Step{}, 0)
	l.ask('w', len(b), b)
	l.ask('p', 0, nil)
	l.ask('r', resultLen, nil)
	for range 2 {
		if _, _, err := l.answer(false); err != nil {
			return nil, err
		}
	}
	if _, _, err := l.answer(true); err != nil {
		return nil, err
	}
	if err := p.settle(node); err != nil {
		return nil, err
	}
	return p.told()
}

// told returns the pending events of all processes.
func (p *kernelProgram) told() (all []lockprog.Event, err error) {
	var more []*device
	for _, d := range p.processes {
		more = append(more, d)
	}
	for len(more) > 0 {
		for _, d := range more {
			d.ask('r', resultLen, nil)
			if err := d.send(); err != nil {
				return nil, err
			}
		}
		var next []*device
		for _, d := range more {
			n, b, err := d.answer(true)
			switch {
			case err != nil:
				return nil, err
			case n == -int(unix.EAGAIN):
				continue
			case n < 0:
				return nil, syscall.Errno(-n)
			}
			e, err := event(b)
			if err != nil {
				return nil, err
			}
			all, next = append(all, e), append(next, d)
		}
		more = next
	}
	return all, nil
}

// log returns the console messages of the kernels' lock managers.
func (k *kernelLocks) log() string {
	var out []string
	for _, g := range k.guests {
		for line := range strings.Lines(g.Console()) {
			if strings.Contains(line, "dlm") {
				out = append(out, g.Name()+": "+line)
			}
		}
	}
	return strings.Join(out, "")
}
