// Labjournal runs in a guest and either writes the records of package journal until the -stop file
// exists, or checks them.
//
//	labjournal -to /dev/sdb -direct -slots 16384 -run 7 -notes /lab/notes -stop /lab/stop
//	labjournal -check -to /mnt/journal -slots 16384 -run 7 -notes /lab/notes
//
// Every write uses O_DSYNC, and with -direct also O_DIRECT. The exit code is 1 if a write fails or
// an acknowledged record is missing.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/test/lab/internal/journal"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "labjournal:", err)
		os.Exit(1)
	}
}

func run() error {
	to := flag.String("to", "", "disk or file")
	direct := flag.Bool("direct", false, "past the page cache")
	slots := flag.Uint64("slots", 1024, "capacity of the journal in records")
	id := flag.Uint64("run", 1, "number of the run")
	notes := flag.String("notes", "", "file for the numbers of what was acknowledged")
	stop := flag.String("stop", "", "file whose being there ends it")
	pause := flag.Duration("pause", 0, "time to wait before each record")
	check := flag.Bool("check", false, "check what is there")
	flag.Parse()
	if *check {
		f, err := os.Open(*to)
		if err != nil {
			return err
		}
		defer f.Close()
		b, err := os.ReadFile(*notes)
		if err != nil {
			return err
		}
		r, err := journal.Check(f, *slots, *id, b)
		fmt.Printf("%d acknowledged, %d ahead\n", r.Acked, r.Ahead)
		return err
	}
	flags := os.O_WRONLY | os.O_CREATE | unix.O_DSYNC
	if *direct {
		flags |= unix.O_DIRECT
	}
	f, err := os.OpenFile(*to, flags, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	n, err := os.OpenFile(*notes, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer n.Close()
	w := &journal.Writer{To: f, Slots: *slots, Run: *id, Notes: n, Buf: block.Alloc(journal.Size)}
	last, err := w.Write(func() bool {
		time.Sleep(*pause)
		_, err := os.Stat(*stop)
		return err == nil
	})
	fmt.Printf("%d records\n", last)
	return err
}
