package lockspace

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/dlm/control"
)

// kernel models the parts of the Linux DLM that determine the order of the engine's steps
// (fs/dlm/{config,member,lockspace,recoverd}.c), including two pitfalls. First, a start's
// information about new members is lost if another start arrives before the recovery thread has
// read it. Second, a removed member whose address is still registered counts as having left
// cleanly.
type kernel struct {
	comms  map[int]comm
	seq    int // of the last comm
	spaces map[string]*space
	budget int // calls until the calling process is killed; negative for never
	closed []string
}

type comm struct {
	seq  int
	host netip.Addr
}

type space struct {
	dirs    map[int]bool // configured members; true until a start has read the entry
	args    map[int]args // of a start that the recovery thread has not read yet
	memb    map[int]comm
	running bool
	waits   bool // a caller is waiting for Answer
	closing bool // that caller is closing the lockspace
	status  control.Status
	end     control.Status // status at which this recovery will finish or hang
	gone    []departure    // departures reported to the lockspace's users
}

type args struct {
	fresh bool
	comm  comm
}

// departure is a member that the lock manager has removed.
type departure struct {
	host   netip.Addr
	failed bool
}

// errKilled aborts a step midway, like a SIGKILL of the worker.
var errKilled = errors.New("killed")

func newKernel() *kernel {
	return &kernel{comms: map[int]comm{}, spaces: map[string]*space{}, budget: -1}
}

func (k *kernel) call() error {
	if k.budget == 0 {
		return errKilled
	}
	k.budget--
	return nil
}

func (k *kernel) Comms() ([]int, error) { return slices.Sorted(maps.Keys(k.comms)), k.call() }

func (k *kernel) AddComm(id int, addr netip.Addr, _ bool) error {
	if err := k.call(); err != nil {
		return err
	}
	if _, ok := k.comms[id]; ok {
		return fmt.Errorf("comm %d exists", id)
	}
	k.seq++
	k.comms[id] = comm{k.seq, addr}
	return nil
}

func (k *kernel) DropComm(id int) error {
	if err := k.call(); err != nil {
		return err
	}
	delete(k.comms, id)
	return nil
}

func (k *kernel) Members(name string) ([]int, error) {
	if err := k.call(); err != nil {
		return nil, err
	}
	if k.spaces[name] == nil {
		return nil, nil
	}
	return slices.Sorted(maps.Keys(k.spaces[name].dirs)), nil
}

func (k *kernel) AddMember(name string, id int) error {
	if err := k.call(); err != nil {
		return err
	}
	s := k.spaces[name]
	if _, ok := s.dirs[id]; ok {
		return fmt.Errorf("member %d exists", id)
	}
	s.dirs[id] = true
	return nil
}

func (k *kernel) DropMember(name string, id int) error {
	if err := k.call(); err != nil {
		return err
	}
	delete(k.spaces[name].dirs, id)
	return nil
}

func (k *kernel) Start(name string, _ uint32) error {
	if err := k.call(); err != nil {
		return err
	}
	s := k.spaces[name]
	s.args, s.running = map[int]args{}, true
	for id, fresh := range s.dirs {
		s.args[id] = args{fresh, k.comms[id]}
		s.dirs[id] = false
	}
	return nil
}

func (k *kernel) Stop(name string) error {
	if err := k.call(); err != nil {
		return err
	}
	if s := k.spaces[name]; s != nil {
		s.running, s.status = false, control.Halted
	}
	return nil
}

func (k *kernel) Status(name string) (control.Status, error) {
	if err := k.call(); err != nil {
		return 0, err
	}
	return k.spaces[name].status, nil
}

func (k *kernel) Answer(name string) error {
	if err := k.call(); err != nil {
		return err
	}
	if s := k.spaces[name]; s != nil && s.waits {
		s.waits = false
		if s.closing {
			delete(k.spaces, name)
			k.closed = append(k.closed, name)
		}
	}
	return nil
}

func (k *kernel) Forget(string) error { return k.call() }

// recover models the recovery thread. It reads the members once after each start. A later call
// advances the recovery to the status end, which simulates a hang if end is not Granting.
func (k *kernel) recover(name string, end control.Status) {
	s := k.spaces[name]
	switch {
	case s == nil || !s.running:
		return
	case s.args == nil:
		s.status = s.end
		return
	}
	for id, m := range s.memb {
		if a, ok := s.args[id]; ok && !a.fresh {
			continue
		}
		s.gone = append(s.gone, departure{m.host, k.comms[id].seq != m.seq})
		delete(s.memb, id)
	}
	for id, a := range s.args {
		if _, ok := s.memb[id]; !ok {
			s.memb[id] = a.comm
		}
	}
	s.args, s.end, s.status = nil, end, min(end, control.Recovering)
}
