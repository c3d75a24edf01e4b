package api

// ProblemCode identifies a kind of problem. Programs and alert rules should match the code, because
// the wording of a problem may change in any release. A released code never changes its meaning.
type ProblemCode string

// Problem describes one fault: its state, its cause and the remedy.
type Problem struct {
	Severity Health `json:"severity" yaml:"severity"`
	// Code identifies the kind of problem. It is empty in a response from release 0.2.0 or older.
	Code ProblemCode `json:"code,omitempty" yaml:"code,omitempty"`
	// Kind is the type of the affected object, such as "volume" or "node". It is "cluster" for a
	// problem of the whole cluster.
	Kind string `json:"kind,omitempty" yaml:"kind,omitempty"`
	// Name is the name of the affected object. It is empty for a problem of the whole cluster, and
	// for a problem that summarizes several objects.
	Name    string `json:"name,omitempty" yaml:"name,omitempty"`
	What    string `json:"what" yaml:"what"`                           // the state: "volume v1 is down"
	Cause   string `json:"cause" yaml:"cause"`                         // the reason for the state
	Action  string `json:"action" yaml:"action"`                       // the remedy, in words
	Command string `json:"command,omitempty" yaml:"command,omitempty"` // the command to type
	// CommandAction is Command as data. Release 0.3.0 and older omit it.
	CommandAction PackedAction `json:"command_action,omitempty" yaml:"command_action,omitempty"`
	// Acknowledgment is set if an operator has acknowledged the problem.
	Acknowledgment *Acknowledgment `json:"acknowledgment,omitempty" yaml:"acknowledgment,omitempty"`
}
