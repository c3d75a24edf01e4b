// Command lablocks takes POSIX locks (fcntl) on random byte ranges of a file while other hosts do
// the same. The locks are shared or exclusive, and blocking or nonblocking. It reports each lock to
// a checker (the judge) immediately after acquiring it, and again before releasing it. At the end
// it prints the numbers of granted and refused locks.
//
//	lablocks FILE TIMES SEED JUDGE-ADDRESS
//
// It sends "r|w START LEN\n" or "free\n" to the checker and reads a one-byte response.
package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

const size = 8 // length of the contended range in bytes

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		fmt.Fprintln(os.Stderr, "lablocks:", err)
		os.Exit(1)
	}
}

func run(path, times, seed, judge string) error {
	n, err := strconv.Atoi(times)
	if err != nil {
		return err
	}
	s, err := strconv.ParseUint(seed, 10, 64)
	if err != nil {
		return err
	}
	rnd := rand.New(rand.NewPCG(s, s))
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	c, err := net.Dial("tcp", judge)
	if err != nil {
		return err
	}
	tell := func(format string, a ...any) error {
		if _, err := fmt.Fprintf(c, format+"\n", a...); err != nil {
			return err
		}
		_, err := c.Read(make([]byte, 1))
		return err
	}
	refused := 0
	for had := 0; had < n; {
		l := unix.Flock_t{Type: unix.F_WRLCK, Start: rnd.Int64N(size)}
		l.Len = 1 + rnd.Int64N(size-l.Start)
		kind, how := "w", unix.F_SETLKW
		if rnd.IntN(2) == 0 {
			kind, l.Type = "r", unix.F_RDLCK
		}
		if rnd.IntN(4) == 0 {
			how = unix.F_SETLK
		}
		err := unix.FcntlFlock(f.Fd(), how, &l)
		switch {
		case errors.Is(err, unix.EAGAIN) && how == unix.F_SETLK:
			refused++
			continue
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return fmt.Errorf("lock: %w", err)
		}
		if err := tell("%s %d %d", kind, l.Start, l.Len); err != nil {
			return err
		}
		if err := tell("free"); err != nil {
			return err
		}
		l.Type = unix.F_UNLCK
		if err := unix.FcntlFlock(f.Fd(), unix.F_SETLK, &l); err != nil {
			return fmt.Errorf("unlock: %w", err)
		}
		had++
	}
	fmt.Println(n, refused)
	return nil
}
