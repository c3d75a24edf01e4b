package advice

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// In the text of an expression, hole stands for a value, and built for the result of Run or Shell.
const hole, built = "\x00", "\x01"

var (
	// commandStart matches the programs that advice names. A name that is also a word of our
	// messages, such as "mount", counts only with an option.
	commandStart = regexp.MustCompile(`(?:^|[^\w/.-])(clusteradm|iscsiadm -m|systemctl|journalctl|firewall-cmd|kubectl|` +
		`modprobe|dmsetup|qemu-img|e2fsck|wipefs|fuser|chmod|chown|umount|rm|ssh|` +
		`(?:ls|df|ss|mount|multipath|multipathd|tail|findmnt|clusterd|nbd-client|fsck-gfs|mkfs-gfs|tunegfs2|xfs_repair) -[\w-]+|` +
		`(?:pv|vg|lv)(?:change|create|remove|reduce|extend|ck|import|cfgrestore|move|mdevices)|` + built + `) `)
	commandWord = regexp.MustCompile(`^[\w./:=,@+` + hole + `-]+`)
	// laterFlag matches a flag and a value that are added to a command from another expression.
	laterFlag = regexp.MustCompile(`(?:^|` + hole + `|\badd) --[a-z-]+[ =]` + hole + `(?:[^:]|$)`)
	// nextWord matches the word after a command at the start of advice.
	nextWord = regexp.MustCompile(`^(?:run )?` + built + ` ([a-z]+)`)
	anyVerb  = regexp.MustCompile(`%[-+# 0-9.\[\]*]*[a-zA-Z]`)
	// notAdvice has the beginnings of texts that only resemble advice: the version, a comment in a
	// mount unit, and parts of hostdisk.Script, whose names the cluster generates.
	notAdvice = []string{"clusteradm " + hole + " (" + hole + ")\n", "# Made by ", "#!/bin/sh\n# Attaches ", "; do\n"}
	// sentence has more words that end a command. They do not occur where Parse would meet them.
	sentence = strings.Fields("a an are because but by can cannot could did does failed has into is it keeps lists must needs of " +
		"prints reports says so than that the was will without")
)

// textOf returns the text of a string expression, and its operands that are not literals.
func textOf(e ast.Expr) (text string, rest []ast.Expr) {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			left, a := textOf(e.X)
			right, b := textOf(e.Y)
			return left + right, append(a, b...)
		}
	case *ast.BasicLit:
		s, _ := strconv.Unquote(e.Value) // a number has no text
		return anyVerb.ReplaceAllString(strings.ReplaceAll(s, "%%", "\n"), hole), nil
	case *ast.CallExpr:
		switch function(e) {
		case "Run", "Shell":
			return built, []ast.Expr{e}
		case "Quote":
			return "QUOTED", []ast.Expr{e}
		}
	}
	return hole, []ast.Expr{e}
}

// function returns the name of the function of this package that is called, or "".
func function(call *ast.CallExpr) string {
	if s, ok := call.Fun.(*ast.SelectorExpr); ok {
		if pkg, ok := s.X.(*ast.Ident); ok && pkg.Name == "advice" {
			return s.Sel.Name
		}
	}
	return ""
}

// textFault returns what is wrong with the commands in the text of an expression, or "".
func textFault(text string) string {
	if slices.ContainsFunc(notAdvice, func(start string) bool { return strings.HasPrefix(text, start) }) {
		return ""
	}
	for _, m := range commandStart.FindAllStringSubmatchIndex(text, -1) {
		rest, previous, unquoted := text[m[1]-1:], "", false
		for strings.HasPrefix(rest, " ") {
			w := strings.TrimRight(commandWord.FindString(rest[1:]), ".,:")
			if w == "" || previous != "chap" && (slices.Contains(prose, w) || slices.Contains(sentence, w)) {
				break
			}
			rest, previous, unquoted = rest[1+len(w):], w, unquoted || strings.Contains(w, hole)
		}
		// An error of the form "systemctl start UNIT: cause" reports a command and does not suggest it.
		reports := m[2] == 0 && !strings.HasPrefix(text, program) && strings.HasPrefix(rest, ":")
		if unquoted && !reports {
			return "a value is put into a command without quoting; use advice.Run or advice.Shell"
		}
	}
	if laterFlag.MatchString(text) {
		return "the value of a flag is not quoted; use advice.Quote"
	}
	if m := nextWord.FindStringSubmatch(text); m != nil && !slices.Contains(prose, m[1]) {
		return "Parse would take the word " + m[1] + " for an argument; put a comma before it"
	}
	return ""
}

// templateFault returns what is wrong with a call of Run or Shell, or "".
func templateFault(call *ast.CallExpr) string {
	template, ok := call.Args[0].(*ast.BasicLit)
	switch {
	case !ok:
		return "the template must be one string literal"
	case len(verb.FindAllString(template.Value, -1)) != len(call.Args)-1 || call.Ellipsis.IsValid():
		return "the template must have one verb for each value"
	case strings.ContainsAny(template.Value, `'|;<>$`) || strings.Contains(template.Value, "%q"):
		return "the template must have only plain words"
	}
	return ""
}

// faults calls report for each fault of the commands in a piece of source code.
func faults(code ast.Node, report func(ast.Node, string)) {
	ast.Inspect(code, func(n ast.Node) bool {
		var fault string
		var inner []ast.Expr
		switch n := n.(type) {
		case *ast.CallExpr:
			if f := function(n); f != "Run" && f != "Shell" {
				return true
			}
			fault, inner = templateFault(n), n.Args[1:]
		case *ast.BinaryExpr:
			if n.Op != token.ADD {
				return true
			}
			var text string
			text, inner = textOf(n)
			fault = textFault(text)
		case *ast.BasicLit:
			text, _ := textOf(n)
			fault = textFault(text)
		default:
			return true
		}
		if fault != "" {
			report(n, fault)
		}
		for _, e := range inner {
			faults(e, report)
		}
		return false
	})
}

// TestNoValueIsConcatenated checks that the product builds every suggested command from a template.
func TestNoValueIsConcatenated(t *testing.T) {
	set, files := token.NewFileSet(), 0
	err := filepath.WalkDir("../../..", func(path string, d fs.DirEntry, err error) error {
		switch name := d.Name(); {
		case err != nil:
			return err
		case d.IsDir() && (strings.HasPrefix(name, "test") || strings.HasSuffix(name, "test") || name == "advice" ||
			path == "../../../internal/cmd" || len(name) > 2 && name[0] == '.'):
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files++
		faults(file, func(n ast.Node, fault string) { t.Errorf("%s: %s", set.Position(n.Pos()), fault) })
		return nil
	})
	if err != nil || files < 500 {
		t.Fatalf("read %d files: %v", files, err)
	}
}

func TestConcatenationIsDetected(t *testing.T) {
	for code, want := range map[string]bool{
		`"clusteradm volume show " + name`:                          true,
		`"wait, or run clusteradm " + "fence run " + node`:          true,
		`errorf("busy; run clusteradm lun delete %s %d", t, n)`:     true,
		`f(x + g("fuser -vm " + dir))`:                              true,
		`advice.Run("disk detach %s", v) + " --host " + host`:       true,
		`advice.Run("disk detach %s", v) + " soon"`:                 true,
		`advice.Run("disk detach " + v)`:                            true,
		`advice.Run("disk detach %s --host %s", v)`:                 true,
		`again + " --reason " + reason`:                             true,
		`again + " --reason " + advice.Quote(reason)`:               false,
		`advice.Run("disk attach %s", v) + ", on " + host`:          false,
		`"clusteradm status, on " + node`:                           false,
		`errorf("systemctl start %s: %w", unit, err)`:               false,
		`errorf("run %s first", advice.Run("disk detach %s", vol))`: false,
	} {
		e, err := parser.ParseExpr(code)
		if err != nil {
			t.Fatal(err)
		}
		got := false
		faults(e, func(ast.Node, string) { got = true })
		if got != want {
			t.Errorf("%s: got a fault %t, want %t", code, got, want)
		}
	}
}
