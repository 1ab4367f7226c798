//! Tests of the whole store on a simulated disk.

mod absent_blocks;
mod batch_size;
mod devices;
mod discards;
mod fold_pacing;
mod golden;
mod harness;
mod index_pages;
mod index_size;
mod integrity;
mod memory_budget;
mod merged_writes;
mod packing;
mod planned_reads;
mod random_ops;
mod recovery;
mod resync_lists;
mod space;
mod splits;
mod state_backup;
mod wipes;
