package verbs

import (
	"fmt"
	"io"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/cli/size"
)

// progressBar shows the progress of a long operation on one line of a terminal. If standard error
// is not a terminal, or the output format is meant for programs, its methods do nothing.
type progressBar struct {
	out   io.Writer // nil if the bar is not shown
	width func() int
	now   func() time.Time

	// The rate is measured from the first update that had the current label.
	label     string
	start     time.Time
	startDone int64
	drawn     bool
}

// progress returns a bar on standard error. The caller must call clear before it prints anything.
func (a *app) progress() *progressBar {
	f, ok := a.Err.(interface{ Fd() uintptr })
	if !ok || !isTerminal(a.Err) || a.Env("TERM") == "dumb" || (a.format != "table" && a.format != "wide") {
		return &progressBar{}
	}
	return &progressBar{out: a.Err, now: a.Now, width: func() int {
		if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
			return columns
		}
		return 80
	}}
}

// update redraws the bar. done and total are in bytes.
func (p *progressBar) update(label string, done, total int64) {
	if p.out == nil || total <= 0 {
		return
	}
	done = max(0, min(done, total))
	if label != p.label || done < p.startDone {
		p.label, p.start, p.startDone = label, p.now(), done
	}
	fraction := float64(done) / float64(total)
	figures := fmt.Sprintf("%3d%% of %s", int(100*fraction), size.Format(total))
	if elapsed := p.now().Sub(p.start); elapsed >= time.Second && done > p.startDone && done < total {
		left := time.Duration(float64(elapsed) * float64(total-done) / float64(done-p.startDone))
		figures += ", " + span(left) + " left"
	}
	const cells = 20
	filled := int(cells * fraction)
	p.note(fmt.Sprintf("%s [%s%s] %s", label, strings.Repeat("#", filled), strings.Repeat("-", cells-filled), figures))
}

// note shows a text in place of the bar, for a phase whose progress cannot be measured.
func (p *progressBar) note(text string) {
	if p.out == nil {
		return
	}
	// A line that wraps could not be overwritten.
	line := []rune(clean(text))
	fmt.Fprintf(p.out, "\r%s\x1b[K", string(line[:min(len(line), p.width()-1)]))
	p.drawn = true
}

// clear erases the bar.
func (p *progressBar) clear() {
	if p.drawn {
		fmt.Fprint(p.out, "\r\x1b[K")
		p.drawn = false
	}
}

// throttled returns a function that calls update at most ten times a second.
func (p *progressBar) throttled(label string, total int64) func(done int64) {
	var last time.Time
	return func(done int64) {
		if p.out != nil && p.now().Sub(last) >= 100*time.Millisecond {
			last = p.now()
			p.update(label, done, total)
		}
	}
}
