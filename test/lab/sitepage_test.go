package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

var (
	// where matches the comment that names the machines on which a command of a page runs, such as
	// "# on each" or "# on n2 and n3, which …".
	where     = regexp.MustCompile(`\s*# on (.*)$`)
	joinToken = regexp.MustCompile(`bh1-\S+`)
)

// nodesFor returns the nodes on which a command of a page runs. Without a comment that names them, the
// database's client runs on the node of the service db, and any other command on n1.
func (s *site) nodesFor(c docrun.Command) []*Guest {
	s.t.Helper()
	m := where.FindStringSubmatch(c.Text)
	switch {
	case m == nil && c.Program() == "mariadb":
		g, _ := s.named(s.awaitService(s.nodes[0], "db").Node)
		return []*Guest{g}
	case m == nil:
		return s.nodes[:1]
	}
	nodes := slices.DeleteFunc(slices.Clone(s.nodes), func(g *Guest) bool { return m[1] != "each" && !strings.Contains(m[1], g.Name()) })
	if len(nodes) == 0 {
		s.t.Fatalf("line %d names no node: %s", c.Line, c.Text)
	}
	return nodes
}

// awaitService waits until g reports that a service is started.
func (s *site) awaitService(g *Guest, name string) api.Service {
	s.t.Helper()
	return await(s, g, "service show "+name, func(v api.Service) string { return unless(v.State == api.ServiceStarted && !v.Editing, v) })
}

// types runs a command of a page as it is printed, in the directory of the package, and returns its output
// on the first of its nodes. It confirms the question of apt-get, enters the last token at the prompt of
// join, and waits for a healthy cluster before status.
func (s *site) types(c docrun.Command) string {
	s.t.Helper()
	script := c.Text
	switch {
	case c.Program() == "apt-get":
		script = "exec <<<y\n" + script
	case strings.HasPrefix(c.Text, "clusteradm join"):
		script = fmt.Sprintf(`: >/tmp/screen
{ until grep -qE 'token .from|Script done' /tmp/screen; do sleep 0.2; done; echo %s; } | %s`,
			s.token, advice.Shell("script -qefc %s /tmp/screen", c.Text))
	case strings.HasPrefix(c.Text, "clusteradm status"):
		s.awaitHealth()
	case strings.HasPrefix(c.Text, "clusteradm cluster check"): // a guest may be slow, but must have no other finding
		script = "{ " + c.Text + "\n} >/tmp/check || true; cat /tmp/check; grep -q 'the check, which took' /tmp/check && " +
			`test -z "$(grep -E '^[a-z]+\.[a-z-]+: ' /tmp/check | grep -vE '^[a-z]+\.slow: ')"`
	}
	if len(c.Want) == 0 { // the page does not specify the output
		c.Want = []string{"…"}
	}
	nodes := s.nodesFor(c)
	outputs := make([]string, len(nodes))
	var wg errgroup.Group
	for i, g := range nodes {
		wg.Go(func() (err error) {
			outputs[i], err = g.Run("cd /lab\n" + script)
			if exit := (*ExitError)(nil); errors.As(err, &exit) {
				err = c.Check(outputs[i], exit.Code)
			} else if err == nil {
				err = c.Check(outputs[i], 0)
			}
			if err != nil {
				return fmt.Errorf("%s# %s: %w", g.Name(), c.Text, err)
			}
			return nil
		})
	}
	if err := wg.Wait(); err != nil {
		s.t.Fatal(err)
	}
	if strings.HasPrefix(c.Text, "clusteradm token create") {
		s.token = joinToken.FindString(outputs[0])
	}
	s.step("%s# %s\n%s", nodes[0].Name(), c.Text, outputs[0])
	return outputs[0]
}

// typesSection runs the commands in the code blocks below a heading of a page, and returns the output of
// the last one. The blocks have one command in each line, and no output.
func (s *site) typesSection(file, heading string) (out string) {
	s.t.Helper()
	page, err := os.ReadFile(filepath.Join("../..", file))
	if err != nil {
		s.t.Fatal(err)
	}
	current, inBlock, ran := "", false, false
	for i, line := range strings.Split(string(page), "\n") {
		switch {
		case strings.HasPrefix(line, "```"):
			inBlock = !inBlock
		case !inBlock && strings.HasPrefix(line, "#"):
			current = strings.TrimLeft(line, "# ")
		case inBlock && current == heading:
			out, ran = s.types(docrun.Command{Line: i + 1, Text: line}), true
		}
	}
	if !ran {
		s.t.Fatalf("%s has no commands below %q", file, heading)
	}
	return out
}
