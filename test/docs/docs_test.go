// Package docs checks the documents: every link and cited safety rule exists, and the generated
// pages match the code.
package docs

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const root = "../.."

// files returns all files of the tree with one of the suffixes, by their path from the root.
func files(t *testing.T, suffixes ...string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if n := d.Name(); path != root && (strings.HasPrefix(n, ".") || n == "bin" || n == "dist") {
				return fs.SkipDir
			}
			return nil
		}
		for _, s := range suffixes {
			if strings.HasSuffix(path, s) {
				b, err := os.ReadFile(path)
				if err != nil {
					return err
				}
				rel, err := filepath.Rel(root, path)
				out[rel] = string(b)
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(out) == 0 {
		t.Fatalf("no files %v", suffixes)
	}
	return out
}

var (
	fence   = regexp.MustCompile("(?ms)^```.*?^```$")
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	unsaid  = regexp.MustCompile(`[^\p{L}\p{N}_ -]`)
)

// anchors are the names by which the headings of a page can be linked to.
func anchors(page string) map[string]bool {
	out := map[string]bool{}
	for _, m := range heading.FindAllStringSubmatch(fence.ReplaceAllString(page, ""), -1) {
		out[strings.ReplaceAll(unsaid.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return out
}

// TestLinks checks that each link leads to a file of the tree, and to a heading of it. The manual
// is installed alone, so its pages link to each other only.
func TestLinks(t *testing.T) {
	t.Parallel()
	pages := files(t, ".md")
	seen := 0
	for name, page := range pages {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(page, ""), -1) {
			if strings.Contains(m[1], "://") || strings.HasPrefix(m[1], "mailto:") {
				continue
			}
			seen++
			path, anchor, _ := strings.Cut(m[1], "#")
			to := name
			if path != "" {
				to = filepath.Join(filepath.Dir(name), path)
			}
			if _, err := os.Stat(filepath.Join(root, to)); err != nil {
				t.Errorf("%s: %s leads nowhere", name, m[1])
				continue
			}
			if anchor != "" && !anchors(pages[to])[anchor] {
				t.Errorf("%s: %s has no heading #%s", name, to, anchor)
			}
			if strings.HasPrefix(name, "docs/manual/") && !strings.HasPrefix(to, "docs/manual/") {
				t.Errorf("%s: %s is not in the package", name, m[1])
			}
		}
	}
	if seen < 50 {
		t.Errorf("only %d links found", seen)
	}
}

// TestCitedRules checks that every cited section or rule of the safety rules exists.
func TestCitedRules(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile(root + "/docs/design/safety.md")
	if err != nil {
		t.Fatal(err)
	}
	rules := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^(?:## (\d+) |\| (\d+\.\d+) \|)`).FindAllStringSubmatch(string(b), -1) {
		if rules[m[1]+m[2]] {
			t.Errorf("there are two rules %s", m[1]+m[2])
		}
		rules[m[1]+m[2]] = true
	}
	for _, l := range regexp.MustCompile(`(?m)^\| [^|\d\s-].*$`).FindAllString(string(b), -1) {
		t.Errorf("this rule has no number: %.80s", l)
	}
	cited := regexp.MustCompile(`SAFETY\s+(?://\s*)?(§?[\w.]+(?: and §[\d.]+)*)`)
	seen := 0
	for name, src := range files(t, ".go", ".yml") {
		if strings.HasPrefix(name, "test/docs/") {
			continue
		}
		for _, m := range cited.FindAllStringSubmatch(src, -1) {
			for one := range strings.SplitSeq(m[1], " and ") {
				seen++
				if n := strings.TrimRight(strings.TrimPrefix(one, "§"), "."); !rules[n] || n == one {
					t.Errorf("%s: there is no rule %q", name, one)
				}
			}
		}
	}
	if seen < 100 {
		t.Errorf("only %d citations found", seen)
	}
}

// TestOptionsOfTheService checks that the options that the manual writes to /etc/default/clusterd
// reach clusterd. The package has already started clusterd, so a user cannot start it by hand.
func TestOptionsOfTheService(t *testing.T) {
	t.Parallel()
	unit := files(t, "clusterd.service")["packaging/clusterd.service"]
	man := strings.ReplaceAll(files(t, "clusterd.8")["packaging/man/clusterd.8"], `\-`, "-")
	set := regexp.MustCompile(`echo (\w+)=(--\w+) > (\S+); systemctl restart clusterd`)

	n := 0
	for name, page := range files(t, ".md") {
		for _, m := range set.FindAllStringSubmatch(page, -1) {
			n++
			if !strings.Contains(unit, "EnvironmentFile=-"+m[3]+"\n") ||
				!regexp.MustCompile(`(?m)^ExecStart=.* \$`+m[1]+`$`).MatchString(unit) {
				t.Errorf("%s: %s does not reach clusterd", name, m[0])
			}
			if !strings.Contains(man, ".B "+m[2]+"\n") {
				t.Errorf("%s: clusterd has no %s", name, m[2])
			}
		}
	}
	if n == 0 {
		t.Error("no page sets an option of the service")
	}
}

// TestProgramsOfTheManual checks that each of our binaries that the manual names is built by `make`
// and is in the package with its manual page.
func TestProgramsOfTheManual(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration) // it runs make
	if out, err := exec.Command("make", "-C", root, "build").CombinedOutput(); err != nil {
		t.Fatalf("make: %v\n%s", err, out)
	}
	installed := files(t, "nfpm.yaml")["packaging/nfpm.yaml"]
	named := map[string]bool{}
	for name, page := range files(t, ".md") {
		if !strings.HasPrefix(name, "docs/manual/") {
			continue
		}
		for _, p := range regexp.MustCompile(`\b(clusterd|clusteradm|[a-z]+-gfs)\b`).FindAllString(page, -1) {
			named[p] = true
		}
	}
	for p := range named {
		if out, err := exec.Command(filepath.Join(root, "bin", p), "-h").CombinedOutput(); err != nil {
			t.Errorf("%s -h: %v\n%s", p, err, out)
		}
		if !strings.Contains(installed, "dst: /usr/sbin/"+p+",") {
			t.Errorf("%s is not in the package", p)
		}
		if _, err := os.Stat(filepath.Join(root, "packaging/man", p+".8")); err != nil && p != "clusteradm" { // it prints its own
			t.Error(err)
		}
	}
	if len(named) < 4 {
		t.Errorf("the manual names only %v", named)
	}
}
