package compat

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	pageTitle    = regexp.MustCompile(`(?m)^## (.*)$`)
	optionsBlock = regexp.MustCompile("(?ms)^### (Options[^\n]*)\n+```\n(.*?)```")
	flagLine     = regexp.MustCompile(`(?m)^ {2,6}(?:(-\w), )?(--[\w-]+)( \S+)?`)
	aliasesLine  = regexp.MustCompile(`(?m)^Aliases:\n  (.*)$`)
	optionWord   = regexp.MustCompile(`(?:^|[^\w/.-])(--?[A-Za-z][\w-]*)`)
	optionError  = regexp.MustCompile(`(?i)(invalid|unrecognized|illegal|unknown)\b.*option.*`)
	columnLine   = regexp.MustCompile(`(?m)^ +([a-z]\w+) `)
)

// addCommands adds the commands, aliases and flags that the binaries in bin document.
func (s surface) addCommands(t *testing.T, bin string) {
	t.Helper()
	tmp := t.TempDir()
	// run ignores the exit status, because some compatibility commands fail after printing help.
	run := func(line string) string {
		args := strings.Fields(line)
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, args[0]), args[1:]...)
		// A command that misreads its arguments must not find a daemon or a disk of this machine.
		cmd.Dir, cmd.Env = tmp, []string{"HOME=" + tmp, "LVM_SYSTEM_DIR=" + tmp,
			"BLOCKHOUSE_SOCKET=" + filepath.Join(tmp, "none"), "BLOCKHOUSE_LVM_DEVICES=" + filepath.Join(tmp, "none")}
		out, err := cmd.CombinedOutput()
		if exit := new(exec.ExitError); err != nil && (!errors.As(err, &exit) || !exit.Exited()) {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		return string(out)
	}
	// These commands have option parsers of their own, so only their help lists the options.
	addOptions := func(command string) {
		help := optionError.ReplaceAllString(run(command+" -h")+run(command+" --help"), "")
		for _, m := range optionWord.FindAllStringSubmatch(help, -1) {
			s.add("option", command, m[1])
		}
	}
	addOptions("clusterd")
	addOptions("mkfs-gfs")

	out := run("clusteradm docs md pages")
	pages, err := filepath.Glob(filepath.Join(tmp, "pages", "*.md"))
	if err != nil || len(pages) == 0 {
		t.Fatalf("clusteradm docs md wrote no pages: %v\n%s", err, out)
	}
	for _, name := range pages {
		page, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		title := pageTitle.FindSubmatch(page)
		if title == nil {
			t.Fatalf("%s has no title", name)
		}
		command := string(title[1])
		s.add("command", command)
		s.addFlags(command, string(page))

		if tool, ok := strings.CutPrefix(command, "clusteradm compat "); ok && tool != "install" && tool != "list" {
			addOptions(command)
			if tool == "pvs" || tool == "vgs" || tool == "lvs" { // the keys of --reportformat json
				for _, m := range columnLine.FindAllStringSubmatch(run(command+" -o help"), -1) {
					s.add("column", tool, m[1])
				}
			}
		} else if m := aliasesLine.FindStringSubmatch(run(command + " --help")); m != nil {
			for _, alias := range strings.Split(m[1], ", ")[1:] {
				s.add("alias", command, alias)
			}
		}
	}
}

// addFlags adds the flags on the reference page of a command. A switch must stay a switch, so
// the line says whether the flag takes a value.
func (s surface) addFlags(command, page string) {
	for _, block := range optionsBlock.FindAllStringSubmatch(page, -1) {
		add := s.add
		if block[1] != "Options" {
			add = s.imply // an inherited flag is recorded for the parent command
		}
		for _, m := range flagLine.FindAllStringSubmatch(block[2], -1) {
			short, long, value := m[1], m[2], "switch"
			if m[3] != "" && !strings.Contains(m[3], "[=") {
				value = "value"
			}
			if long == "--help" {
				continue
			}
			add("flag", command, long, value)
			if short != "" {
				add("flag", command, short, "=", long)
			}
		}
	}
}
