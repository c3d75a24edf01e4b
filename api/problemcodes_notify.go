package api

// ProblemReceiverDeliveryFailed means that a webhook or a mail server does not accept the cluster's
// notifications.
const ProblemReceiverDeliveryFailed ProblemCode = "receiver.delivery-failed"
