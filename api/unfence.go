package api

// Unfence readmits a node that is kept out. It also makes a member run the "on" action on those of
// its own fence devices that require unfencing.
type Unfence struct {
	Node     string `json:"node" audit:"show"` // empty: the receiving node
	Operator string `json:"operator,omitempty" audit:"show"`
}
