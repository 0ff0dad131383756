//! Streamlet and BFT2F, for comparison with DifATo.
