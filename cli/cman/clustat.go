package cman

import (
	"fmt"
	"html"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

const clustatUsage = `usage: clustat <options>
    -i <interval>      Refresh every <interval> seconds.  May not be used
                       with -x.
    -I                 Display local node ID and exit
    -m <member>        Display status of <member> and exit
    -s <service>       Display status of <service> and exit
    -v                 Display version and exit
    -x                 Dump information as XML
    -Q                 Return 0 if quorate, 1 if not (no output)
    -f                 Enable fast clustat reports
    -l                 Use long format for services

`

// notFound is clustat's exit status for an unknown member or service: -1.
const notFound = 255

// clustat implements clustat(8). It omits the service table if there are no services, as the
// original does when rgmanager is not running.
func (a *App) clustat(args []string) int {
	opts, err := a.parseOptions("fIls:m:i:xvQh?", args)
	if err != nil {
		fmt.Fprintln(a.Err, err)
		fmt.Fprint(a.Out, clustatUsage)
		return 0 // the original exits with 0 for an invalid option
	}
	var member, service string
	var xml, quorum, id, long bool
	every := time.Duration(0)
	for _, o := range opts {
		switch o.Short {
		case 'v':
			fmt.Fprintf(a.Out, "clustat version %s\n", version.String())
			return 0
		case 'I':
			id = true
		case 'Q':
			quorum = true
		case 'l':
			long = true
		case 'm':
			member = o.Arg
		case 's':
			service = o.Arg
		case 'i':
			n, _ := strconv.Atoi(o.Arg)
			every = time.Duration(max(n, 1)) * time.Second
		case 'x':
			if every > 0 {
				fmt.Fprint(a.Out, "Error: Options '-i' and '-x' are mutually exclusive\n")
				return 1
			}
			xml = true
		case 'h', '?':
			fmt.Fprint(a.Out, clustatUsage)
			return 0
		}
	}
	for {
		c, err := a.cluster()
		if err == nil && c.Health == api.HealthUninit {
			err = api.Errorf(api.CodeUnreachable, "clusteradm join HOST:PORT", "this host has not joined a cluster")
		}
		if err != nil {
			e := api.AsError(err)
			fmt.Fprintf(a.Err, "Could not connect to CMAN: %s\n", e.Message)
			if e.Next != "" && !quorum {
				fmt.Fprintf(a.Err, "next: %s\n", e.Next)
			}
			return 1
		}
		switch {
		case quorum:
			return 1 - b2i(c.Quorum.Quorate)
		case id:
			fmt.Fprintf(a.Out, "0x%08x\n", c.self().Index)
			return 0
		}
		var all []group
		if member == "" {
			if all, err = a.groups(); err != nil {
				fmt.Fprintf(a.Out, "Service states unavailable: %s\n", clean(api.AsError(err).Message))
			}
		}
		if every > 0 {
			fmt.Fprint(a.Out, "\x1b[H\x1b[2J")
		}
		var st int
		if xml {
			st = a.clustatXML(c, all, member, service)
		} else {
			st = a.clustatText(c, all, member, service, long)
		}
		if every == 0 {
			return st
		}
		t := time.NewTimer(every)
		select {
		case <-t.C:
		case <-a.ctx.Done():
			t.Stop()
			return st
		}
	}
}

// width returns the width of clustat's first column: half the terminal, or 40 without a terminal.
func (a *App) width() int {
	if a.Columns > 0 {
		return min(a.Columns/2, 64) // MAXHOSTNAMELEN
	}
	return 40
}

// serves reports whether a node is a member that can run services.
func (c cluster) serves(n api.Node) bool { return c.member(n) && slices.Contains(n.Roles, "host") }

func (a *App) clustatText(c cluster, all []group, member, service string, long bool) int {
	if service == "" && member == "" {
		fmt.Fprintf(a.Out, "Cluster Status for %s @ %s\n", clean(c.Cluster), a.Now().In(a.Zone).Format(ctime))
		word := "Inquorate"
		if c.Quorum.Quorate {
			word = "Quorate"
		}
		fmt.Fprintf(a.Out, "Member Status: %s\n\n", word)
	}
	if service != "" {
		if len(all) == 0 {
			return a.noService(service)
		}
		return a.groupsText(all, service, long)
	}
	w := a.width()
	head := func() {
		for _, l := range [][3]string{{"Member Name", "ID", "Status"}, {"------ ----", "----", "------"}} {
			fmt.Fprintf(a.Out, " %-*.*s%-4.4s %s\n", w, w, l[0], l[1], l[2])
		}
	}
	if member == "" {
		head()
	}
	for _, n := range c.Nodes {
		if member != "" && n.Name != member {
			continue
		}
		if member != "" {
			head()
		}
		status := "Offline"
		if c.member(n) {
			status = "Online"
		}
		if n.Name == c.Node {
			status += ", Local"
		}
		if len(all) > 0 && c.serves(n) {
			status += ", rgmanager"
		}
		fmt.Fprintf(a.Out, " %-*.*s %4d %s\n", w, w, clean(n.Name), n.Index, status)
		if member != "" {
			return 1 - b2i(c.member(n))
		}
	}
	if member != "" {
		return notFound
	}
	fmt.Fprintln(a.Out)
	if len(all) > 0 {
		a.groupsText(all, "", long)
	}
	return 0
}

func (a *App) noService(service string) int {
	if !strings.Contains(service, ":") {
		service = "service:" + service
	}
	a.refuse("clusteradm status", "service %q not found: this cluster has no services", clean(service))
	return notFound
}

func (a *App) clustatXML(c cluster, all []group, member, service string) int {
	esc := func(s string) string { return html.EscapeString(clean(s)) }
	fmt.Fprint(a.Out, "<?xml version=\"1.0\"?>\n<clustat version=\"4.1.1\">\n")
	st := 0
	if member == "" && service == "" {
		fmt.Fprintf(a.Out, "  <cluster name=\"%s\" id=\"%d\" generation=\"%d\"/>\n", esc(c.Cluster), clusterID(c.Cluster), c.View)
		// The original also prints this line break inside the tag.
		q := "quorate=\"0\"\n"
		if c.Quorum.Quorate {
			q = "quorate=\"1\""
		}
		fmt.Fprintf(a.Out, "  <quorum %s groupmember=\"%d\"/>\n", q, b2i(len(all) > 0 && c.serves(c.self())))
	}
	if service == "" {
		if member != "" {
			st = notFound
		}
		fmt.Fprint(a.Out, "  <nodes>\n")
		for _, n := range c.Nodes {
			if member != "" && n.Name != member {
				continue
			}
			if member != "" {
				st = 1 - b2i(c.member(n))
			}
			fmt.Fprintf(a.Out, "    <node name=\"%s\" state=\"%d\" local=\"%d\" estranged=\"0\" rgmanager=\"%d\" "+
				"rgmanager_master=\"0\" qdisk=\"0\" nodeid=\"0x%08x\"/>\n",
				esc(n.Name), b2i(c.member(n)), b2i(n.Name == c.Node), b2i(len(all) > 0 && c.serves(n)), n.Index)
		}
		fmt.Fprint(a.Out, "  </nodes>\n")
	}
	if len(all) > 0 {
		st = max(st, a.groupsXML(all, service, esc))
	}
	fmt.Fprint(a.Out, "</clustat>\n")
	if service != "" && len(all) == 0 {
		return a.noService(service)
	}
	return st
}
