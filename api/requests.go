package api

// None takes the place of a request without parameters, or of a body that the route ignores.
type None struct{}

// Empty takes the place of a body that must not have any fields.
type Empty struct{}

// ByName is a request without a body about the object that the path names.
type ByName = Named[None]

// ByID is a request without a body about the object whose ID is in the path.
type ByID = Identified[None]

// Named is a request with the body B about the object that the path names.
type Named[B any] struct {
	Name string `path:"name"`
	Body B
}

// Identified is a request with the body B about the object whose ID is in the path.
type Identified[B any] struct {
	ID   string `path:"id"`
	Body B
}

// OfTarget is a request with the body B about a target.
type OfTarget[B any] struct {
	IQN  string `path:"iqn"`
	Body B
}

// OfLUN is a request with the body B about a LUN.
type OfLUN[B any] struct {
	IQN    string `path:"iqn"`
	Number string `path:"n"`
	Body   B
}

// OfPortal is a request with the body B about a portal of a node.
type OfPortal[B any] struct {
	Node    string `path:"node"`
	Address string `path:"address"`
	Body    B
}

// OfSnapshot is a request with the body B about a snapshot of a volume.
type OfSnapshot[B any] struct {
	Volume string `path:"volume"`
	Name   string `path:"name"`
	Body   B
}

// OfBackup is a request with the body B about a backup in the repository Name.
type OfBackup[B any] struct {
	Name string `path:"name"`
	ID   string `path:"id"`
	Body B
}
