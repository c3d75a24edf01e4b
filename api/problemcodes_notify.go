package api

// These are the codes of the problems with notifications.
const (
	// ProblemReceiverDeliveryFailed means that a webhook or a mail server does not accept the
	// cluster's notifications.
	ProblemReceiverDeliveryFailed ProblemCode = "receiver.delivery-failed"
)
