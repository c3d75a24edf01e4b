package api

// These are the codes of the problems that concern the web console.
const (
	// ProblemWebUnavailable means that a node cannot serve the web console, for example because
	// another process uses its port. It is advice.
	ProblemWebUnavailable ProblemCode = "web.unavailable"
	// ProblemWebCertificate means that the certificate files of a node's web console cannot be
	// loaded, or the certificate expires within two weeks. It is advice.
	ProblemWebCertificate ProblemCode = "web.certificate"
)
