//! Checks of the source tree. They read files and build nothing.

#![cfg(test)]

mod dialects;
mod documents;
mod import_circles;
mod manual;
mod planes;
mod programs;
mod purity;
mod seams;
mod shared_names;
mod stack_layers;
mod style;
mod test_features;
mod tree;
