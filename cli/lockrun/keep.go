package lockrun

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/service/hold"
)

// keeper has the lock.
type keeper struct {
	lock    Lock
	command []string
	say     func(Event)
	signals chan syscall.Signal // from the runner, and those that others send
	gone    chan struct{}       // closed when the runner is gone
}

// IsKeeper tells whether this process is a keeper, by its arguments without argv[0].
func IsKeeper(args []string) bool {
	n := len(KeeperWords)
	return os.Getenv(envChannel) != "" && len(args) > n+2 && slices.Equal(args[:n], KeeperWords)
}

// Keep is all that the keeper's process does. It returns the exit status, which its runner ignores.
func Keep(args []string) int {
	runtime.LockOSThread() // the command is killed when the thread ends that has started it
	fd, err := strconv.Atoi(os.Getenv(envChannel))
	if err != nil {
		return ExitFailed
	}
	unix.CloseOnExec(fd)
	_ = os.Unsetenv(envChannel)
	// Its own name in lists of processes, so that "pkill clusteradm" does not kill both.
	_ = os.WriteFile("/proc/self/comm", []byte("lock-keeper"), 0)

	channel := os.NewFile(uintptr(fd), "runner")
	in, out := json.NewDecoder(channel), json.NewEncoder(channel)
	k := &keeper{command: args[len(KeeperWords)+2:], signals: make(chan syscall.Signal, 8), gone: make(chan struct{})}
	if in.Decode(&k.lock) != nil {
		return ExitFailed
	}
	k.say = func(e Event) { _ = out.Encode(e) } // a runner that is gone is noticed elsewhere
	go k.hear(in)
	k.say(Event{End: k.run()})
	return 0
}

// hear takes in signals until the runner is gone.
func (k *keeper) hear(in *json.Decoder) {
	c := make(chan os.Signal, 8)
	notify(c)
	go func() {
		for s := range c {
			k.signals <- s.(syscall.Signal)
		}
	}()
	for {
		var o order
		if in.Decode(&o) != nil {
			close(k.gone)
			return
		}
		k.signals <- syscall.Signal(o.Signal)
	}
}

// taken is the outcome of asking for a lock.
type taken struct {
	client *dlm.Client
	lock   *dlm.Lock
	end    *End
}

func (k *keeper) run() *End {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	got := make(chan taken)
	go func() { got <- k.take(ctx) }()
	var t taken
	var ended *End
	for t.client == nil && t.end == nil {
		select {
		case t = <-got:
		case s := <-k.signals:
			ended = &End{Status: 128 + int(s)}
			cancel()
		case <-k.gone:
			ended = &End{Status: ExitFailed}
			cancel()
			t = <-got
		}
	}
	if t.client != nil {
		defer t.client.Close()
	}
	switch {
	case ended != nil:
		return ended
	case t.end != nil:
		return t.end
	}
	return k.hold(t.lock)
}

// hold runs the command until nothing is left of it.
func (k *keeper) hold(l *dlm.Lock) *End {
	f, err := k.start(l)
	if err != nil {
		return &End{ExitNotRunnable, api.Errorf(api.CodeUsage, "", "%v", err)}
	}
	defer f.Close()
	defer unlock(l) // before the runner ends: the next command may want it

	status, ended := 0, f.Ended()
	var tell <-chan time.Time
	for {
		select {
		case ws := <-ended:
			status, ended, tell = statusOf(ws), nil, time.After(time.Second)
		case <-f.Alone():
			if ended != nil {
				status = statusOf(<-ended)
			}
			return &End{Status: status}
		case <-tell:
			k.say(Event{Left: f.Left()})
		case s := <-k.signals:
			f.Signal(s)
		case <-k.gone:
			end(f)
			return &End{Status: ExitFailed}
		case <-l.Lost():
			end(f)
			return k.lost(l)
		}
	}
}

// unlockTime is how long the answer to an unlock is waited for.
const unlockTime = 5 * time.Second

// unlock gives the lock back. A lockspace that stands still, for a fence perhaps, takes that in and answers when it
// goes on.
func unlock(l *dlm.Lock) {
	ctx, cancel := context.WithTimeout(context.Background(), unlockTime)
	defer cancel()
	_ = l.Unlock(ctx) // else it ends with the connection
}

// end kills all of the family, however long that takes: nobody else does it.
func end(f *hold.Family) {
	for {
		if left, err := f.End(killTime); err == nil && len(left) == 0 {
			return
		}
	}
}

// lost says why a lock was lost.
func (k *keeper) lost(l *dlm.Lock) *End {
	why := "it is lost"
	if err := l.Unlock(context.Background()); err != nil {
		_, why, _ = strings.Cut(err.Error(), dlm.ErrLost.Error()+": ")
	}
	return &End{ExitLost, api.Errorf(api.CodeInternal, "clusteradm status", "lock %s was lost, and the command was killed: %s", k.lock.Name, why)}
}

// start runs the command as the runner would have.
func (k *keeper) start(l *dlm.Lock) (*hold.Family, error) {
	err := errors.Join(
		os.Setenv(EnvName, k.lock.Name), os.Setenv(EnvToken, strconv.FormatUint(l.Token(), 10)),
		os.Setenv(envWithin, strconv.Itoa(os.Getpid())),
	)
	if err != nil {
		return nil, err
	}
	attr := &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true, Pgid: k.lock.Group, Pdeathsig: syscall.SIGKILL},
	}
	f, err := hold.StartFamily(k.lock.Path, k.command, attr)
	if errors.Is(err, syscall.ENOEXEC) { // a script without its first line, which shells run all the same
		f, err = hold.StartFamily("/bin/sh", append([]string{"sh", k.lock.Path}, k.command[1:]...), attr)
	}
	return f, err
}

func statusOf(ws syscall.WaitStatus) int {
	if ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return ws.ExitStatus()
}

// take asks for the lock until there is an outcome.
func (k *keeper) take(ctx context.Context) taken {
	a := asking{keeper: k}
	for {
		t, err := a.try(ctx)
		if err == nil {
			return t
		}
		if t.client != nil {
			_ = t.client.Close()
		}
		if ctx.Err() != nil || !a.again(err) {
			return taken{end: refused(k.lock, err)}
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// asking is a wait for a lock, through however many lock managers.
type asking struct {
	*keeper
	met   time.Time // when a lock manager answered last
	until time.Time // of the wait for others; zero: it has not begun
}

// again tells whether to go on after an error: a lock manager that was there is back soon.
func (a *asking) again(err error) bool {
	lost := errors.Is(err, dlm.ErrLost)
	if lost && a.met.IsZero() {
		a.met = time.Now()
	}
	return (lost || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)) && time.Since(a.met) < a.lock.Answer
}

// errTaken is that others have the lock for too long.
var errTaken = errors.New("others have the lock")

func (a *asking) try(ctx context.Context) (t taken, err error) {
	limit := a.lock.Answer
	if a.lock.Wait > 0 {
		limit = min(limit, a.lock.Wait)
	}
	answer, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if t.client, err = a.open(answer); err != nil {
		return t, err
	}
	a.met = time.Now()

	wait, opts := answer, []dlm.Option{dlm.Note(note(a.command))}
	if a.lock.Wait == 0 {
		opts = append(opts, dlm.NoQueue())
	} else {
		var stop context.CancelFunc
		wait, stop = a.patience(ctx)
		defer stop()
	}
	s, err := a.space(wait, t.client)
	if err == nil {
		t.lock, err = a.queue(wait, s, opts)
	}
	a.met = time.Now()
	if errors.Is(err, dlm.ErrWouldWait) || errors.Is(err, context.DeadlineExceeded) && a.lock.Wait != 0 {
		err = errTaken
	}
	return t, err
}

// open connects with the lock manager. Who waits for a quorum is told so.
func (a *asking) open(ctx context.Context) (*dlm.Client, error) {
	c, err := dlm.TryOpen(ctx, a.lock.Socket)
	if a.lock.Wait == 0 || !errors.Is(err, dlm.ErrNoLease) {
		return c, err
	}
	a.say(Event{NoQuorum: true})
	if c, err = dlm.Open(ctx, a.lock.Socket); errors.Is(err, context.DeadlineExceeded) {
		err = dlm.ErrNoLease
	}
	return c, err
}

const (
	spaceLook = 2 * time.Second // most lockspaces are open sooner
	spaceTime = 5 * time.Second // for who does not want to wait: enough for a new leader, not for a person
)

// errNoSpace is that the lockspace was not open in time.
var errNoSpace = errors.New("the lockspace is not open")

// space opens the lockspace, which waits for every open fence. Who waits with it is told so.
func (a *asking) space(ctx context.Context, c *dlm.Client) (*dlm.Space, error) {
	if a.lock.Wait == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, spaceTime)
		defer cancel()
	} else {
		told := make(chan struct{})
		t := time.AfterFunc(spaceLook, func() {
			defer close(told)
			a.say(Event{NoSpace: true})
		})
		defer func() {
			if !t.Stop() {
				<-told
			}
		}()
	}
	s, err := c.Space(ctx, a.lock.Space)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errNoSpace
	}
	return s, err
}

// patience ends with the time that the user has for others.
func (a *asking) patience(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.lock.Wait == Forever {
		return context.WithCancel(ctx)
	}
	if a.until.IsZero() {
		a.until = time.Now().Add(a.lock.Wait)
	}
	return context.WithDeadline(ctx, a.until)
}

// queue asks for the lock, and has the user told who is in the way.
func (a *asking) queue(ctx context.Context, s *dlm.Space, opts []dlm.Option) (*dlm.Lock, error) {
	watch, stop := context.WithCancel(ctx)
	told := make(chan []dlm.Holder)
	go func() { told <- a.watch(watch, s) }()
	l, err := s.Lock(ctx, a.lock.Name, a.lock.Mode, opts...)
	stop()
	if last := <-told; last == nil && err != nil && !errors.Is(err, dlm.ErrLost) {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastLook)
		defer cancel()
		a.tell(last, s, nil)
	}
	return l, err
}

const (
	firstLook = 100 * time.Millisecond // most locks are given sooner
	nextLook  = 5 * time.Second
	lastLook  = 2 * time.Second // may take so long, since there is nothing else to do
)

// watch tells who is in the way, and again when that changes. It gives those that it told last.
func (k *keeper) watch(ctx context.Context, s *dlm.Space) (last []dlm.Holder) {
	for t, turn := time.NewTimer(firstLook), 0; ; turn++ {
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return last
		}
		last = k.tell(ctx, s, last)
		if turn == 1 && last == nil && ctx.Err() == nil {
			k.say(Event{Stuck: true})
		}
		t.Reset(nextLook)
	}
}

// tell says who is in the way, unless that is who it was.
func (k *keeper) tell(ctx context.Context, s *dlm.Space, last []dlm.Holder) []dlm.Holder {
	all, err := s.Holders(ctx, k.lock.Name)
	if err != nil {
		return last // a node does not answer at the moment
	}
	now := slices.DeleteFunc(slices.Clone(all), func(h dlm.Holder) bool { return h.Held.Compatible(k.lock.Mode) })
	if len(now) == 0 { // then it is behind others that wait
		now = slices.DeleteFunc(all, func(h dlm.Holder) bool { return h.PID == os.Getpid() || h.Wants.Compatible(k.lock.Mode) })
	}
	same := func(a, b dlm.Holder) bool { return a.Node == b.Node && a.Client == b.Client && a.Token == b.Token }
	if len(now) > 0 && !slices.EqualFunc(now, last, same) {
		k.say(Event{Waits: now})
		return now
	}
	return last
}
