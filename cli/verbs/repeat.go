package verbs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

// The flags that make a command succeed if there is nothing to do.
const (
	ifNotExists = "if-not-exists"
	ifExists    = "if-exists"
)

// repetition specifies how a command learns that its work is already done.
type repetition int

const (
	// never is for a command that creates something new each time. It gets no flag.
	never repetition = iota
	// accepted means that the cluster accepts a repeated request, and refuses one that conflicts with
	// the object. The lookup only finds out beforehand whether the request will change anything.
	accepted
	// refused means that the cluster refuses a repeated request. The lookup then confirms that the
	// error is about the object itself, and not about its parent or another object. For a creation, the
	// reason of the error says whether the object is identical, because only the cluster knows its secrets.
	refused
	// withheld means that the lookup decides alone, so a repeated request is not sent.
	withheld
)

// objectCommand describes a command that creates or removes an object.
type objectCommand struct {
	// object names the object in messages. {0} stands for the first argument, and {last} for the last.
	object string
	repeat repetition
	find   lookup
}

// lookup reads the object of a command. It returns an error if the object's parent is missing, if the
// cluster cannot say whether the object exists, or if a repeated creation must fail.
type lookup func(q query) (found, error)

// query is the invocation of a command for which a lookup runs.
type query struct {
	*app
	ctx  context.Context // limits the lookup
	cmd  *cobra.Command
	args []string
}

// found is the result of a lookup.
type found struct {
	exists bool
	// warning describes a difference from the request that does not make the command fail.
	warning string
	// print prints the object as its creation does. If it is nil, an api.Done is printed.
	print func() error
	// remaining has the arguments that remove the existing objects, if a command has named several.
	remaining []string
}

// outcome is what a command that creates or removes an object adds to its JSON output.
type outcome struct {
	changed bool
	warning string
}

// repeatable is a command with the flag ifNotExists or ifExists.
type repeatable struct {
	objectCommand
	app     *app
	removes bool
	// strict is set if the command's own request has the flag, and refuses a repetition without it.
	strict bool
	// anyName is set if other products choose the names of the objects, which can then have any character.
	anyName bool
	run     func(*cobra.Command, []string) error
}

// makeRepeatable adds the flag and the report of changes to c, if it creates or removes an object.
func (a *app) makeRepeatable(c *cobra.Command, path string) {
	r := &repeatable{app: a, anyName: strings.HasPrefix(path, "isns "), run: c.RunE}
	var creates bool
	if r.objectCommand, creates = creatingCommands[path]; !creates {
		if r.objectCommand, r.removes = removingCommands[path]; !r.removes {
			return
		}
	}
	c.RunE, r.strict = r.execute, c.Flags().Lookup(ifNotExists) != nil
	switch {
	case r.removes:
		c.Flags().Bool(ifExists, false, "succeed without a change if the object does not exist")
	case r.repeat != never && !r.strict:
		c.Flags().Bool(ifNotExists, false, "succeed without a change if the object exists as requested")
	}
}

func (r *repeatable) execute(c *cobra.Command, args []string) error {
	a := r.app
	a.outcome = &outcome{changed: true}
	defer func() { a.outcome = nil }() // an error is a document too
	wanted := isOn(c, either(r.removes, ifExists, ifNotExists))
	if wanted {
		if err := a.refusePartialTargetName(c, args); err != nil {
			return err
		}
	}
	switch {
	case wanted && isOn(c, "in-place"):
		return flagUsage(c, "--in-place and --if-not-exists cannot be used together")
	case wanted && isOn(c, "replace"):
		return flagUsage(c, "--replace and --if-not-exists cannot be used together")
	case r.repeat == accepted && (wanted || !r.strict):
		return r.sendAnyway(c, args, wanted)
	case r.repeat == refused && wanted:
		return r.explain(c, args, r.run(c, args))
	case r.repeat == withheld && wanted:
		f, err := r.look(c, args, a.timeout)
		if err != nil {
			return err
		}
		if r.isDone(f) {
			return r.printUnchanged(args, f)
		}
	}
	return r.run(c, args)
}

// isOn reports whether c has the named switch, and it is set.
func isOn(c *cobra.Command, flag string) bool {
	f := c.Flags().Lookup(flag)
	return f != nil && f.Value.String() == "true"
}

func (r *repeatable) look(c *cobra.Command, args []string, limit time.Duration) (found, error) {
	ctx, cancel := context.WithTimeout(c.Context(), limit)
	defer cancel()
	return r.find(query{r.app, ctx, c, args})
}

// isDone reports whether the command has nothing left to do.
func (r *repeatable) isDone(f found) bool { return f.exists != r.removes }

// sendAnyway runs a command whose repetition the cluster accepts. If the lookup fails, the command
// counts as a change, and its request reports any lasting error.
func (r *repeatable) sendAnyway(c *cobra.Command, args []string, wanted bool) error {
	const patience = 5 * time.Second // the request must not wait long for an optional lookup
	a := r.app
	if f, err := r.look(c, args, min(patience, a.timeout)); err == nil {
		a.outcome = &outcome{changed: !r.isDone(f), warning: f.warning}
	}
	if err := r.run(c, args); err != nil {
		if r.removes && wanted {
			return r.explain(c, args, err)
		}
		return err
	}
	a.warn(a.outcome.warning)
	if !a.outcome.changed && a.format != "json" && a.format != "yaml" {
		fmt.Fprintln(a.Err, r.unchangedText(args))
	}
	return nil
}

// explain returns nil instead of failure if that error only means that the command's work is done.
func (r *repeatable) explain(c *cobra.Command, args []string, failure error) error {
	if failure == nil {
		return nil
	}
	e, expected := api.AsError(failure), api.CodeExists
	if r.removes {
		expected = api.CodeNotFound
	}
	if e.Reason == api.ReasonMismatch && c.Flags().Lookup("replace") != nil {
		return mismatch("to change the settings, repeat the command with --replace instead of --if-not-exists", "%s", e.Message)
	}
	if e.Code != expected || e.Reason == api.ReasonMismatch {
		return failure
	}
	if r.removes && !r.anyName && slices.ContainsFunc(args, namesSeveral) {
		return failure // the objects that the caller means may still exist
	}
	f, err := r.look(c, args, r.app.timeout)
	switch {
	case err != nil:
		return err
	case len(f.remaining) > 0:
		return r.run(c, f.remaining)
	case !r.isDone(f):
		return failure
	case !r.removes && e.Reason != api.ReasonIdentical:
		f.warning = r.name(args) + " may differ from the request, because the leader could not compare them; " +
			"release 0.3.0 and older never can"
	}
	return r.printUnchanged(args, f)
}

// namesSeveral reports whether an argument is a list, a pattern or a template, which no removal expands.
// Ansible writes a list with one item as ['name'].
func namesSeveral(arg string) bool { return strings.ContainsAny(arg, ",*?{}'\" \t\r\n") }

func (r *repeatable) name(args []string) string {
	name := r.object
	for i, arg := range args {
		name = strings.ReplaceAll(name, "{"+strconv.Itoa(i)+"}", arg)
		if i == len(args)-1 {
			name = strings.ReplaceAll(name, "{last}", arg)
		}
	}
	return clean(name)
}

func (r *repeatable) unchangedText(args []string) string {
	return "unchanged: " + r.name(args) + either(r.removes, " does not exist", " already exists")
}

// printUnchanged prints the result of a command that had nothing to do.
func (r *repeatable) printUnchanged(args []string, f found) error {
	a := r.app
	a.outcome = &outcome{warning: f.warning}
	a.warn(f.warning)
	if f.print == nil {
		return a.printDone(api.Done{Message: r.unchangedText(args)}, "")
	}
	if a.format != "json" && a.format != "yaml" {
		fmt.Fprintln(a.Err, r.unchangedText(args))
	}
	return f.print()
}

// addTo returns a JSON object with the fields "changed" and "warning" of the outcome. A field "changed"
// that the cluster has sent is kept, and so is the text of its warning.
func (o *outcome) addTo(document []byte) ([]byte, error) {
	var sent struct {
		Changed *bool  `json:"changed"`
		Warning string `json:"warning"`
	}
	if err := json.Unmarshal(document, &sent); err != nil {
		return nil, fmt.Errorf("add the outcome to the response: %w", err)
	}
	var fields []string
	add := func(name any, value any) {
		text, _ := json.Marshal(value) // it is text, a boolean or valid JSON
		fields = append(fields, fmt.Sprintf("%q:%s", name, text))
	}
	decoder := json.NewDecoder(bytes.NewReader(document))
	for _, err := decoder.Token(); err == nil && decoder.More(); {
		var value json.RawMessage
		name, _ := decoder.Token() // Unmarshal has validated the document
		err = decoder.Decode(&value)
		if name != "warning" || o.warning == "" {
			add(name, value)
		}
	}
	if o.warning != "" {
		add("warning", strings.TrimPrefix(sent.Warning+"; "+o.warning, "; "))
	}
	if sent.Changed == nil {
		add("changed", o.changed)
	}
	var out bytes.Buffer
	err := json.Indent(&out, []byte("{"+strings.Join(fields, ",")+"}"), "", "  ")
	return out.Bytes(), err
}
