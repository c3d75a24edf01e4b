package netconsole

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Panic is a kernel panic that GFS2 has requested because of errors=panic.
type Panic struct {
	Table string // Table is the filesystem's lock table.
	Why   string // Why is the message that explains the panic best.
	// Local is set if the cause affects only the host that crashed, such as the loss of its paths.
	Local bool
}

const (
	// clueLifetime is how long a message can explain a later panic.
	clueLifetime = time.Minute
	// maxSources limits the memory of a Parser.
	maxSources = 256
)

// assertionFailed starts the message of a panic that needs no earlier message to explain it.
const assertionFailed = "warning: assertion"

// panicLine matches the last message of GFS2. The filesystem's name ends with its journal number.
var panicLine = regexp.MustCompile(`^Kernel panic - not syncing: GFS2: fsid=(\S+:\S+?)(?:\.\d+|\.s)?: (panic requested|` +
	assertionFailed + `)`)

// clues lists the messages that explain a panic, the most conclusive first. A panic without any of
// them does not count as local.
var clues = [...]struct {
	line  *regexp.Regexp
	local bool
}{
	{regexp.MustCompile(`^(?i:gfs2): fsid=\S+ fatal: (filesystem consistency error|invalid metadata block)`), false},
	{regexp.MustCompile(`^(\w+: )?critical (space allocation|medium) error, dev `), false},
	{regexp.MustCompile(`^(?i:gfs2): fsid=\S+ (fatal: I/O error|Error -?\d+ writing to journal|withdrawing from cluster at user)`), true},
	{regexp.MustCompile(`^(?i:gfs2): fsid=\S+ fatal: `), false},
	{regexp.MustCompile(`^(\w+: )?[\w/ ]+ error, dev \S+ sector `), true},
}

// seen holds the latest message for each clue.
type seen [len(clues)]struct {
	text string
	at   time.Duration
}

// Parser finds GFS2 panics in the console messages of several kernels. The zero value is ready to use.
type Parser struct{ sources map[netip.Addr]*seen }

// Feed takes one packet in the extended format, "PRIORITY,SEQUENCE,TIME,FLAGS;TEXT", and reports
// whether it is a GFS2 panic. now is the time on a monotonic clock.
func (p *Parser) Feed(from netip.Addr, packet []byte, now time.Duration) (Panic, bool) {
	header, text, _ := strings.Cut(string(packet), ";")
	priority, _, _ := strings.Cut(header, ",")
	// A message that a process has written to /dev/kmsg has a facility, and so a priority above 7.
	if n, err := strconv.ParseUint(priority, 10, 16); err != nil || n > 7 {
		return Panic{}, false
	}
	text, _, _ = strings.Cut(text, "\n")
	text, _, _ = strings.Cut(text, `\x0a`) // the kernel escapes the line breaks inside a message
	if m := panicLine.FindStringSubmatch(text); m != nil {
		found := Panic{Table: m[1], Why: text}
		if s := p.sources[from]; s != nil && m[2] != assertionFailed {
			for i, c := range s {
				if c.text != "" && now-c.at < clueLifetime {
					found.Why, found.Local = c.text, clues[i].local
					break
				}
			}
		}
		delete(p.sources, from)
		return found, true
	}
	for i, c := range clues {
		if c.line.MatchString(text) {
			s := p.source(from)
			s[i].text, s[i].at = text, now
			break
		}
	}
	return Panic{}, false
}

func (p *Parser) source(from netip.Addr) *seen {
	if p.sources[from] == nil {
		if p.sources == nil || len(p.sources) >= maxSources {
			p.sources = map[netip.Addr]*seen{}
		}
		p.sources[from] = &seen{}
	}
	return p.sources[from]
}
