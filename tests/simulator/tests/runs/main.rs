//! Tests that run whole simulations. They are one program, which saves building five.

mod command;
mod marks;
mod pace;
mod regressions;
mod rivals;
mod smoke;
