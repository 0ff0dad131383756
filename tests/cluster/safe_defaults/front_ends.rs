//! A front end serves only those whom the operator has admitted.
